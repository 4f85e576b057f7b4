"""The property test for workflows: generated code runs on the real libraries, crashes, and is edited between deliveries."""
