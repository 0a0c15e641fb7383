"""A worker's entry point: `python -m nodegate.relay.worker DIRECTORY`, with the shared socket as standard input."""

from nodegate.relay.__main__ import run
from nodegate.relay.server import serve_as_worker

if __name__ == "__main__":
    run(serve_as_worker)
