// A network between the tests and PostgreSQL, which can fail.

import { EventEmitter, once } from "node:events";
import { connect, createServer } from "node:net";
import type { AddressInfo, Socket } from "node:net";

type Fault = "cut" | "silence";

export class Relay {
  readonly #server = createServer((near) => this.#join(near));
  readonly #sockets = new Set<Socket>();
  readonly #events = new EventEmitter();
  #next: { fault: Fault; isDue: (message: Buffer) => boolean } | undefined;

  async start(): Promise<{ host: string; port: number }> {
    await once(this.#server.listen(0, "127.0.0.1"), "listening");
    return { host: "127.0.0.1", port: (this.#server.address() as AddressInfo).port };
  }

  /** Fails the connection that sends a message with this text, or the one after this many messages, and tells when. */
  failAt(fault: Fault, moment: string | number): Promise<unknown> {
    let count = 0;
    const isDue = (message: Buffer) => (typeof moment === "string" ? message.includes(moment) : count++ === moment);
    this.#next = { fault, isDue };
    return once(this.#events, "failed");
  }

  /** The open connections swallow all further messages, and call `onMessage` for each. New connections work. */
  silenceAll(onMessage: (message: Buffer) => void): void {
    for (const socket of this.#sockets) socket.removeAllListeners("data").on("data", onMessage);
  }

  /** The server then notices the end of silent connections, too. */
  cutAll(): void {
    for (const socket of this.#sockets) socket.destroy();
  }

  close(): void {
    this.#server.close();
    this.cutAll();
  }

  #join(near: Socket): void {
    const far = connect(Number(process.env.PGPORT), process.env.PGHOST);
    let isSilent = false;
    const pairs = [
      [near, far],
      [far, near],
    ] as const;
    for (const [socket, other] of pairs) {
      this.#sockets.add(socket.setNoDelay());
      socket.on("error", () => {});
      socket.on("close", () => isSilent || other.end());
    }
    far.on("data", (message) => isSilent || near.write(message));
    near.on("data", (message: Buffer) => {
      if (isSilent) return;
      const next = this.#next;
      if (!next?.isDue(message)) return void far.write(message);
      this.#next = undefined;
      if (next.fault === "silence") isSilent = true;
      // The server still gets this message, which can be a commit.
      else far.write(message, () => near.destroy());
      this.#events.emit("failed");
    });
  }
}
