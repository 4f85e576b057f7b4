"""Records and replays the durable calls of a handler.

A *durable call* is one whose result comes from the task's step log on a replay: a step, sleep, wait, spawn, join and so on. A
*run* is one execution of the handler from the top. A *branch* is an asyncio task or a thread of that run. A *worker's entry* is a
log entry that a handler has written, unlike a signal or a child's outcome. A *numbered name* tells the uses of one name apart:
`name`, `name#2` and so on.
"""
