"""What IOTA's wallet costs a gateway and its nodes."""
