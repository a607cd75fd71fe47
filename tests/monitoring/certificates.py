"""Self-signed certificates that expire at a chosen second. Of the commands of OpenSSL, only `ca` can make those."""

import subprocess
import time
from pathlib import Path

CONFIG = """\
[ca]
default_ca = drill
[drill]
database = index
new_certs_dir = .
rand_serial = yes
default_md = sha256
policy = names
x509_extensions = server
[names]
commonName = supplied
[server]
subjectAltName = IP:127.0.0.1
"""


def write_certificate(folder: Path, seconds_left: int) -> None:
    """Writes `key.pem`, and a `cert.pem` that has been valid for an hour."""
    folder.mkdir(exist_ok=True)
    (folder / "ca.cnf").write_text(CONFIG)
    (folder / "index").write_text("")
    start, end = (time.strftime("%y%m%d%H%M%SZ", time.gmtime(time.time() + offset)) for offset in (-3600, seconds_left))
    validity = f"-startdate {start} -enddate {end}"
    for command in (
        "req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=leat -keyout key.pem -out request.pem",
        f"ca -batch -notext -selfsign -config ca.cnf -keyfile key.pem -in request.pem -out cert.pem {validity}",
    ):
        subprocess.run(["openssl", *command.split()], cwd=folder, check=True, capture_output=True)
