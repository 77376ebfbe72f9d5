//! The status of a gateway, and the rules that decide whether it is healthy.
