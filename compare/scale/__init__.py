"""The group `scale`: what it takes to move, fail over and restart large queues and many queues, on three replicated brokers."""
