"""What this node asks of its group: commands, strong queries and changes of leader or members."""
