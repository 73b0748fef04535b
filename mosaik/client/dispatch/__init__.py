"""The sending and retrying of a client's calls.

A call is queued or sent until it has an outcome or its timeout expires. Queued calls are sent in
the order in which they were made, in one frame per turn of the event loop. When a member fails or does not
serve a call, the call returns to its place in the queue.

Each entry imports only those below it.

* `dispatcher` assembles the parts, and follows the connection.
* `intake` takes new calls.
* `sender` builds the frames, and `receiver` handles the replies.
* `order` keeps the session, and `other_code` the calls that wait for another release of the application.
  `polls` limits the requests for events, and `cancels` withdraws the requests that nobody wants.
* `table` has the unfinished calls, and `queues` those that wait to be sent.
* `unanswered` has the sent calls, `deadlines` the timeouts, `member` the connection, and `waiters` the
  tasks that wait for a change.
* `in_flight` measures how many commands may be sent.
* `calls` defines the batches in which calls are kept.
"""
