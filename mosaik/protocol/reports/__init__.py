"""What a member reports about itself and its group."""
