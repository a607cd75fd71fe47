// Starts PgBouncer in transaction mode before the PostgreSQL of the tests.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { chmodSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import type { AddressInfo, Socket } from "node:net";
import { join } from "node:path";

const { PGHOST, PGPORT, PGUSER, PGPASSWORD, PATH } = process.env;

/** Returns its address. It has this many connections to the server, and ends with the process. */
export async function startPooler(connections: number): Promise<{ host: string; port: number }> {
  const host = "127.0.0.1";
  const probe = createServer().listen(0, host);
  await once(probe, "listening");
  const { port } = probe.address() as AddressInfo;
  await once(probe.close(), "close");
  // PgBouncer refuses to run as root, and another user could not enter the temporary folder of the tests.
  const folder = mkdtempSync(join("/tmp", "leat-pooler-"));
  chmodSync(folder, 0o755);
  const settings = [
    "[databases]",
    `* = host=${PGHOST} port=${PGPORT} user=${PGUSER} password=${PGPASSWORD ?? "none"}`,
    "[pgbouncer]",
    `listen_addr = ${host}`,
    `listen_port = ${port}`,
    "unix_socket_dir =",
    "auth_type = any",
    "pool_mode = transaction",
    `default_pool_size = ${connections}`,
  ];
  const file = join(folder, "pgbouncer.ini");
  writeFileSync(file, settings.join("\n") + "\n");
  const user = process.getuid?.() === 0 ? ["--user", "nobody"] : [];
  const env = { PATH: `${PATH}:/usr/sbin` };
  const pooler = spawn("pgbouncer", [...user, file], { env, stdio: ["ignore", "ignore", "pipe"] });
  process.once("exit", () => pooler.kill("SIGKILL"));
  let log = "";
  await new Promise<void>((resolve, reject) => {
    pooler.on("error", reject).on("exit", () => reject(new Error(`PgBouncer has ended: ${log}`)));
    pooler.stderr.on("data", (text) => (log += text).includes("process up") && resolve());
  }).finally(() => rmSync(folder, { recursive: true }));
  pooler.unref();
  (pooler.stderr.removeAllListeners("data").resume() as Socket).unref();
  return { host, port };
}
