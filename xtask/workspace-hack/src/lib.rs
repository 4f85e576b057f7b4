//! Has no code. Its manifest enables the same features of dependencies in several test builds.
