"""Runs Leat, the pages and the reactions on your machine."""

import asyncio
import os
import secrets
import socket
from contextlib import suppress
from pathlib import Path

import uvicorn
from leat_events.testing import start_leat

from app import create_app
from dependencies import Settings
from prepare import Leat
from reactions import reactions
from services import SECONDS_TO_PAY, connect, send_mail

FOLDER = Path(__file__).resolve().parent
DATA = Path("leat-data").resolve()


def main() -> None:
    port = os.environ.get("PORT", "3000")
    # Leat delivers events as soon as it runs. So the shop listens first, and requests wait until it is ready.
    try:
        listener = socket.create_server(("127.0.0.1", int(port)))
    except (OSError, OverflowError, ValueError) as error:
        raise SystemExit(f"The shop cannot use the port {port}. Set PORT to another one. {error}") from None

    # Leat checks tokens here, too, so you notice a missing right before you deploy.
    DATA.mkdir(mode=0o700, exist_ok=True)
    token_file = DATA / "root-token"
    if not token_file.exists():
        token_file.write_text(secrets.token_hex(24))
    os.environ["PATH"] = os.pathsep.join([str(FOLDER / "vendor/bin"), *os.get_exec_path()])
    # With the same port at each start, open pages find Leat again.
    leat_port = 0 if port == "0" else int(port) + 1
    flags = [f"--store={DATA / 'store'}", f"--root-token-file={token_file}", f"--listen=127.0.0.1:{leat_port}"]
    try:
        server = start_leat(*flags)
    except FileNotFoundError:
        raise SystemExit('Leat is missing. Run "path/to/leat/examples/vendor server" in this folder.') from None
    except RuntimeError as error:
        raise SystemExit(f"{error}The shop gives Leat the port after PORT, and the folder leat-data.") from None
    # Closing the listener first fails a waiting delivery. Otherwise its lease would delay the next start's retry.
    with server, listener:
        asyncio.run(serve(Leat(server.url, token_file.read_text().strip()), listener))


async def serve(leat: Leat, listener: socket.socket) -> None:
    address = f"http://127.0.0.1:{listener.getsockname()[1]}"
    await leat.create_stream()
    await leat.subscribe(f"{address}/hook", SECONDS_TO_PAY)
    await leat.retry_failed_events()
    issued = await leat.issue_token("local")
    settings = Settings(leat.url, hash_key="a local hash key", cookie_key="a local cookie key", staff_password="staff")

    async with connect(leat.url, issued["token"]) as shop:
        app = create_app(shop, settings)
        app.add_route("/hook", shop.asgi_handler(reactions(shop, send_mail)), methods=["POST"])
        print(f"The console of Leat is at {leat.url}, and its token is in leat-data/root-token.")
        print(f'The password of the staff is "{settings.staff_password}".')
        print(f"The shop is open at {address}", flush=True)
        # Under watchfiles, Ctrl+C arrives twice, which would abort a lifespan with a traceback.
        await uvicorn.Server(uvicorn.Config(app, log_level="warning", lifespan="off")).serve([listener])


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        main()
