"""python busy_web3.py URL CALLS [SECONDS]: asks for so many balances, 32 at once, and again until SECONDS have passed. Prints how many
answers came, the first error, and how long the first round took."""

import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from web3 import HTTPProvider, Web3

w3 = Web3(HTTPProvider(sys.argv[1]))
seconds = float(sys.argv[3]) if len(sys.argv) > 3 else 0.0


def ask(number: int) -> str:
    """What went wrong, if anything did."""
    try:
        w3.eth.get_balance(Web3.to_checksum_address(f"0x{number % 50 + 4096:040x}"))
    except Exception as error:
        return repr(error)[:200]
    return ""


ask(0)
began = time.monotonic()
took = 0.0
said: list[str] = []
with ThreadPoolExecutor(32) as pool:
    while not said or time.monotonic() - began < seconds:
        said += pool.map(ask, range(int(sys.argv[2])))
        took = took or time.monotonic() - began
errors = [each for each in said if each]
print(
    json.dumps(
        {
            "answered": len(said) - len(errors),
            "failed": len(errors),
            "error": (errors or [""])[0],
            "seconds": took,
        }
    )
)
