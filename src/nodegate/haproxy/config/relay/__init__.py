"""The rules that hand requests to the relay, and take them back."""
