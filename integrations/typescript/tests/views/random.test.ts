// Runs several processes on one view, with kills, lost answers, erasures, a restore and two versions of its code.
// Its databases get locks, and connections that are cut or fall silent.
// The copies of one version have several parts. Processes save them at once, and die while they do.
// Events are also erased while their pages, which were fetched ahead, wait for earlier ones.
// Each process has the view in all places, because its start costs more than its work.
//
// A seed decides what the test does, but not how the processes interleave. LEAT_TEST_SEEDS=100-200 runs other seeds.

import assert from "node:assert/strict";
import { execFile, fork } from "node:child_process";
import type { ChildProcess } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, readdirSync } from "node:fs";
import { createServer } from "node:http";
import type { IncomingMessage, ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { EventStream } from "leat-events";
import { MemoryStore } from "leat-events/memory";
import { accessToken, memory, range } from "../support.js";
import { PLACES, pool } from "./places.js";
import { Relay } from "./relay.js";
import { bytesIn, root, SavedCopies, test } from "./support.js";
import type { Answer, Order, Setup } from "./worker.js";

const { LEAT_TEST_SEEDS = "1", LEAT_BINARY, LEAT_TEST_FOLDER, LEAT_TEST_FOLDER_URL } = process.env;
const STEPS = 80;
const hasCopies = PLACES.includes("temporary");
const TYPES = [...Array<string>(7).fill("noted"), "other", "other", "bad"];
/** Optimizing the code of Node would take longer than the little work of a process. */
const WORKER_FLAGS = ["--liftoff-only", "--no-opt"];
/** What a call may fail with while its database is locked, slow or cut off. */
const OUTAGE_CODES = ["timed_out", "55P03", "57014", "25P03", "40P01", "ECONNRESET", "EPIPE"];
const OUTAGE_MESSAGES =
  /^Error: (Connection terminated|Client has encountered|Query read timeout|.*database is locked)/;

/** The times are the steps at which a request has begun, and at which it was answered. */
type Span = { begun: number; done: number };
type Note = { type: string; secret: string; appended: Span; erased?: Span };
type History = { notes: Note[]; ended: number };

/** The stream, what it must contain, and a gateway that loses answers. */
class World {
  step = 0;
  isCalm = false;
  /** While it is set, pages are short, and it can delay the request for a bounded one. */
  onRange: ((after: number, forward: () => Promise<Response>) => Promise<Response>) | undefined;
  readonly faults: string[] = [];
  readonly histories: History[] = [{ notes: [], ended: Infinity }];
  readonly options = { basin: `test-${randomUUID().slice(0, 8)}`, stream: "notes", accessToken };
  readonly gateway = createServer((request, response) => void this.#forward(request, response));
  readonly relay = new Relay();
  readonly folder = join(root, this.options.basin);
  /** Each ends a lock. */
  readonly #unlocks: (() => unknown)[] = [];
  readonly #url = LEAT_TEST_FOLDER_URL ?? "http://memory.invalid";
  /** Stands for Leat if there is no server on a folder. */
  #store = memory || !LEAT_TEST_FOLDER_URL ? new MemoryStore() : undefined;
  readonly #fetch = (url: string, init: RequestInit) => (this.#store?.fetch ?? fetch)(url, init);
  readonly client = new EventStream({ ...this.options, url: this.#url, fetch: this.#fetch });
  readonly #random: (bound: number) => number;
  readonly #copies = new SavedCopies();
  #notesInBackup = 0;

  constructor(seed: number) {
    this.#random = randomOf(-seed);
  }

  get notes(): Note[] {
    return this.histories.at(-1)!.notes;
  }

  async append(types: string[]): Promise<void> {
    const appended = { begun: this.step, done: Infinity };
    const notes = types.map((type) => ({ type, secret: `secret-${randomUUID()}`, appended }));
    const first = this.notes.length;
    this.notes.push(...notes);
    await this.client.append(notes.map(({ type, secret }, n) => ({ type, tags: [`at:${first + n}`], data: secret })));
    appended.done = this.step;
  }

  async erase(positions: number[]): Promise<void> {
    const erased = { begun: this.step, done: Infinity };
    for (const position of positions) this.notes[position]!.erased ??= erased;
    await this.client.erase(positions.map((position) => ({ tags: [`at:${position}`] })));
    erased.done = this.step;
  }

  async backUp(): Promise<void> {
    this.#notesInBackup = this.notes.length;
    if (!this.#store) await this.#leat("backup", "--to", `./${this.options.basin}`, this.options.basin);
  }

  async restore(): Promise<void> {
    const { basin, stream } = this.options;
    const former = this.histories.at(-1)!;
    // A restore repeats the erasures that have followed the backup.
    const notes = structuredClone(former.notes.slice(0, this.#notesInBackup));
    this.histories.push({ notes, ended: Infinity });
    if (this.#store) {
      const store = new MemoryStore();
      const client = store.open(this.options);
      await client.append(notes.map(({ type, secret }, at) => ({ type, tags: [`at:${at}`], data: secret })));
      const erased = notes.flatMap((note, at) => (note.erased ? [{ tags: [`at:${at}`] }] : []));
      if (erased.length > 0) await client.erase(erased);
      this.#store = store;
    } else {
      const headers = { authorization: `Bearer ${accessToken}` };
      await fetch(`${this.#url}/v1/streams/${stream}?basin=${basin}`, { method: "DELETE", headers });
      await this.#leat("restore", "--from", `./${basin}`, basin, stream, "--yes");
    }
    former.ended = this.step;
  }

  /** Keeps the processes from writing to their shared tables, until `unlock`. */
  async lock(): Promise<void> {
    for (const name of readdirSync(this.folder).filter((name) => name.endsWith(".sqlite"))) {
      const { DatabaseSync } = await import("node:sqlite");
      const file = new DatabaseSync(join(this.folder, name));
      this.#unlocks.push(() => file.close());
      file.exec("PRAGMA busy_timeout = 60000; BEGIN IMMEDIATE");
    }
    const connection = await pool?.connect();
    if (!connection) return;
    this.#unlocks.push(() => connection.release(true));
    const { rows } = await connection.query("SELECT schemaname FROM pg_tables WHERE tablename = 'notes'");
    const tables = rows.map(({ schemaname }) => `${schemaname}.notes`);
    // A table can be gone by now.
    await connection.query(`BEGIN; LOCK TABLE ${tables} IN SHARE MODE`).catch(() => undefined);
  }

  unlock(): void {
    for (const unlock of this.#unlocks.splice(0)) unlock();
  }

  /** The values that were erased before this step. */
  erasedSecrets(): string[] {
    return this.notes.filter(({ erased }) => erased && erased.done < this.step).map(({ secret }) => secret);
  }

  #leat(...words: string[]): Promise<unknown> {
    return promisify(execFile)(LEAT_BINARY!, [...words, "--store", "./store"], { cwd: LEAT_TEST_FOLDER, env: {} });
  }

  async #forward(request: IncomingMessage, response: ServerResponse): Promise<void> {
    const url = new URL(request.url!, this.#url);
    if (url.searchParams.has("limit")) url.searchParams.set("limit", String(2 + (this.onRange ? 3 : this.#random(30))));
    const controller = new AbortController();
    response.on("close", () => controller.abort());
    try {
      const body = (await text(request)) || undefined;
      const erased = this.erasedSecrets();
      const headers = { authorization: `Bearer ${accessToken}`, "content-type": "application/json" };
      const forward = () => this.#fetch(url.href, { method: request.method, headers, body, signal: controller.signal });
      const onRange = url.searchParams.has("before") ? this.onRange : undefined;
      const answer = await (onRange?.(Number(url.searchParams.get("after")), forward) ?? forward());
      const copy = request.method === "PUT" && answer.ok ? this.#copies.take(body) : undefined;
      if (erased.some((secret) => copy?.includes(secret))) this.faults.push("a saved copy has an erased value");
      const content = await answer.text();
      if (!this.isCalm && this.#random(4) === 0) await sleep(this.#random(40));
      if (!this.isCalm && !onRange && this.#random(12) === 0) response.destroy();
      else response.writeHead(answer.status).end(content);
    } catch {
      response.destroy();
    }
  }
}

class Worker {
  readonly setup: Setup;
  readonly ready: Promise<unknown>;
  readonly exited: Promise<unknown>;
  readonly #child: ChildProcess;
  readonly #waiting = new Map<number, (answer: Answer) => void>();

  constructor(setup: Setup) {
    this.setup = setup;
    const env = { ...process.env, TMPDIR: setup.folder };
    // A lost answer causes a warning about the copy.
    const options = { env, execArgv: WORKER_FLAGS, stdio: "ignore" } as const;
    this.#child = fork(new URL("worker.js", import.meta.url), [JSON.stringify(setup)], options);
    this.exited = once(this.#child, "exit");
    this.ready = Promise.race([once(this.#child, "message"), this.exited]);
    this.#child.on("message", (answer: Answer) => this.#waiting.get(answer.id)?.(answer));
  }

  get isDead(): boolean {
    return this.#child.signalCode === "SIGKILL";
  }

  /** Returns nothing if the process is killed. */
  async ask(order: Omit<Order, "id">): Promise<Answer | undefined> {
    const id = this.#waiting.size;
    const answer = new Promise<Answer>((resolve) => this.#waiting.set(id, resolve));
    this.#child.send({ id, ...order }, () => {});
    return Promise.race([answer, this.exited.then(() => void assert.ok(this.isDead, "a process has crashed"))]);
  }

  kill(): Promise<unknown> {
    this.#child.kill("SIGKILL");
    return this.exited;
  }
}

function randomOf(seed: number): (bound: number) => number {
  let state = seed;
  return (bound) => {
    state = (Math.imul(state, 1_664_525) + 1_013_904_223) >>> 0;
    return (Math.imul(state ^ (state >>> 16), 0x45d9f3b) >>> 8) % bound;
  };
}

/** Whether a read has seen a new build of a prefix that has all appends and erasures from before the call. */
function fits({ notes, ended }: History, { rows = [], total }: Answer, version: number, read: Span): boolean {
  if (ended < read.begun) return false;
  const secrets = new Map(rows.map(({ at, secret }) => [at, secret]));
  let expected = { rows: 0, total: 0 };
  const isComplete = () => expected.rows === rows.length && expected.total === total;
  for (const [position, { type, secret, appended, erased }] of notes.entries()) {
    if (appended.done >= read.begun && isComplete()) return true;
    if (type !== "noted") continue;
    const isPresent = secrets.get(position) === secret;
    if (isPresent ? erased && erased.done < read.begun : !erased || erased.begun > read.done) return false;
    const erasedCounts = version === 1 ? 100 : 0;
    expected = {
      rows: expected.rows + Number(isPresent),
      total: expected.total + (isPresent ? version : erasedCounts),
    };
  }
  return isComplete();
}

/** Returns whether the call has succeeded. */
async function check(world: World, worker: Worker, order: Omit<Order, "id">): Promise<boolean> {
  const begun = world.step;
  const answer = await worker.ask(order);
  if (!answer) return false;
  const read = { begun, done: world.step };
  const { version } = worker.setup;
  // The first fault is long enough.
  if (world.faults.length > 0) return !answer.code;
  if (answer.code) {
    const isRestoring = world.histories.length > 1 && world.histories[0]!.ended >= begun;
    // Erasures and the rebuilds of others can both keep a build from ending.
    const isDisturbed = !world.isCalm && ["erase_needed", "other_edition"].includes(answer.code);
    // On a busy machine, a time limit can also pass when all is calm.
    const isOutage = OUTAGE_CODES.includes(answer.code) || OUTAGE_MESSAGES.test(answer.message ?? "");
    const isExpected = isDisturbed || isOutage || (isRestoring && answer.code === "stream_not_found");
    if (!isExpected) world.faults.push(`${order.place}: ${answer.message}`);
  } else if (answer.rows && !world.histories.some((history) => fits(history, answer, version, read))) {
    const details = JSON.stringify({ read, answer, histories: world.histories });
    world.faults.push(`${order.place}: version ${version} has read ${details}`);
  }
  return !answer.code;
}

/** An erasure makes both processes of the first version save. One may die at it, and another erasure may meet them. */
async function saveAtOnce(world: World, workers: Worker[], below: (bound: number) => number): Promise<void> {
  const someNotes = () => range(3).map(() => below(world.notes.length));
  const select = { place: "temporary", call: "select" } as const;
  await world.erase(someNotes());
  await Promise.all([
    check(world, workers[0]!, select),
    check(world, workers[1]!, { ...select, dieAfterSaves: 1 + below(8) }),
    sleep(below(100), someNotes()).then((positions) => world.erase(positions)),
  ]);
  await check(world, workers[0]!, { ...select, call: "selectAnew" });
}

/** Builds the view from short pages, and erases events of those that were fetched ahead. */
async function eraseAhead(world: World, worker: Worker, place: Order["place"]): Promise<void> {
  const erasures: Promise<void>[] = [];
  let held: { after: number; release: () => void } | undefined;
  // A bad event would make the build request its pages again.
  const firstPlain = world.notes.length;
  await world.append(Array(40).fill("noted"));
  await check(world, worker, { place, call: "select", dieAfter: 1e9 });
  world.onRange = async (after, forward) => {
    if (after < firstPlain || erasures.length > 0) return forward();
    if (!held) {
      // This range reaches Leat after the erasure in a later one, if a later one comes.
      await Promise.race([new Promise<void>((release) => (held = { after, release })), sleep(300)]);
      held = undefined;
      await Promise.all(erasures);
      return forward();
    }
    const answer = await forward();
    if (world.onRange && held && held.after < after) {
      erasures.push(world.erase([after + 1]));
      held.release();
    }
    return answer;
  };
  await check(world, worker, { place, call: "rebuild" });
  world.onRange = undefined;
  await Promise.all(erasures);
}

async function run(world: World, workers: Worker[], seed: number, signal: AbortSignal): Promise<void> {
  const below = randomOf(seed);
  const calls: Promise<boolean>[] = [];
  const revive = async (index: number) => {
    // Nobody would end a process that begins after its test.
    signal.throwIfAborted();
    workers[index] = new Worker(workers[index]!.setup);
    await workers[index].ready;
  };
  const inAllPlaces = (worker: Worker, order: Omit<Order, "id" | "place">) =>
    PLACES.map((place) => check(world, worker, { ...order, place }));
  const [lockStep, silentStep] = [5 + below(STEPS - 15), below(STEPS)];
  const cutSteps = range(4).map(() => below(STEPS));
  await world.append(["noted"]);
  for (world.step = 1; world.step < STEPS; world.step++) {
    const index = below(workers.length);
    const choice = below(100);
    if (workers[index]!.isDead) await revive(index);
    const worker = workers[index]!;
    const place = PLACES[world.step % PLACES.length]!;
    if (world.step === lockStep) await world.lock();
    if (world.step === lockStep + 8) world.unlock();
    if (cutSteps.includes(world.step)) world.relay.failAt("cut", below(12));
    if (world.step === silentStep) world.relay.failAt("silence", below(12));
    if (world.step === 25) await world.backUp();
    else if (world.step === 45) await world.restore();
    else if (world.step === 60) await worker.kill();
    else if (world.step % 18 === 0 && hasCopies) await saveAtOnce(world, workers, below);
    else if (choice < 30) await world.append(range(1 + below(6)).map(() => TYPES[below(TYPES.length)]!));
    else if (choice < 42) await world.erase(range(1 + below(6)).map(() => below(world.notes.length)));
    else if (choice < 44) calls.push(...inAllPlaces(worker, { call: "rebuild" }));
    else if (choice < 47) calls.push(check(world, worker, { place, call: "select", dieAfter: 1 + below(3) }));
    else if (choice < 60 && hasCopies) calls.push(check(world, worker, { place: "temporary", call: "selectAnew" }));
    else calls.push(...[worker, workers.at(index - 1)!].flatMap((each) => inAllPlaces(each, { call: "select" })));
    // Without this, the processes of a loaded machine would only see the end.
    await (below(4) === 0 ? calls.at(-1) : sleep(below(10)));
  }
  const outcomes = await Promise.all(calls);
  assert.deepEqual(world.faults, []);
  assert.ok(outcomes.filter(Boolean).length > (PLACES.length * STEPS) / 4, "most reads have failed");
  if (workers[0]!.isDead) await revive(0);
  await eraseAhead(world, workers[0]!, PLACES[(seed + PLACES.length - 1) % PLACES.length]!);
  world.step++;
  world.isCalm = true;
  for (const index of workers.keys()) {
    const selectAll = () =>
      Promise.all(inAllPlaces(workers[index]!, { call: "select", dieAfter: 1e9, dieAfterSaves: 1e9 }));
    while ((await selectAll()).includes(false)) {
      assert.deepEqual(world.faults, []);
      signal.throwIfAborted();
      if (workers[index]!.isDead) await revive(index);
    }
    while ((await Promise.all(inAllPlaces(workers[index]!, { call: "checkView" }))).includes(false)) {
      assert.deepEqual(world.faults, []);
      signal.throwIfAborted();
    }
  }
}

assert.match(LEAT_TEST_SEEDS, /^\d+(-\d+)?$/, "LEAT_TEST_SEEDS must be a seed, or a range such as 100-200.");
const [firstSeed = 1, lastSeed = firstSeed] = LEAT_TEST_SEEDS.split("-").map(Number);

for (let seed = firstSeed; seed <= lastSeed; seed++) {
  test(`each read equals a new build, and erased values leave: seed ${seed}`, async (context) => {
    const world = new World(seed);
    await world.client.setUp();
    await once(world.gateway.listen(0, "127.0.0.1"), "listening");
    const url = `http://127.0.0.1:${(world.gateway.address() as AddressInfo).port}`;
    const { folder } = world;
    mkdirSync(folder);
    const address = await world.relay.start();
    const common = { options: { ...world.options, url }, folder };
    const workers = [
      new Worker({ ...common, database: address, version: 1, follows: true }),
      new Worker({ ...common, database: { ...address, query_timeout: 750 }, version: 1, follows: false }),
      new Worker({ ...common, database: address, version: 2, follows: false }),
    ];
    context.after(async () => {
      await Promise.all(workers.map((worker) => worker.kill()));
      world.unlock();
      world.relay.close();
      world.gateway.close().closeAllConnections();
    });
    await Promise.all(workers.map(({ ready }) => ready));
    await run(world, workers, seed, context.signal);
    assert.deepEqual(world.faults, []);
    await Promise.all(workers.map((worker) => worker.kill()));
    const bytes = bytesIn(folder);
    const left = world.erasedSecrets().filter((secret) => bytes.includes(secret));
    assert.deepEqual(left, []);
  });
}
