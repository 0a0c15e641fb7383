"""The parts of `nodegate setup` beyond the commands that it combines: init, install, provision, certificate, join."""
