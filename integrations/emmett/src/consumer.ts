// Runs the reactors and projectors of Emmett on the feed.

import { randomUUID } from "node:crypto";
import { setMaxListeners } from "node:events";
import {
  DATABASE_REQUIRED_ERROR_MESSAGE,
  defaultProcessorPartition,
  defaultProcessorVersion,
  inMemoryProjector,
  onShutdown,
  projector,
  reactor,
} from "@event-driven-io/emmett";
import type {
  BaseMessageProcessorOptions,
  DefaultRecord,
  Event,
  InMemoryDatabase,
  InMemoryProjectorOptions,
  MessageConsumer,
  MessageProcessor,
  ProjectorOptions,
  ReactorOptions,
  ReadEvent,
} from "@event-driven-io/emmett";
import type { Checkpoint } from "./checkpoint.js";
import type { LeatFeedMetadata } from "./events.js";
import type { Feed, Position } from "./feed.js";

const WAIT_SECS = 20;
/** A slow handler saves its position this often, so that it advances in a function that times out. */
const SAVE_EVERY_MS = 1_000;

type Processor<EventType extends Event> = MessageProcessor<EventType, LeatFeedMetadata, DefaultRecord, bigint>;
type InMemory = { connectionOptions?: { database: InMemoryDatabase } };
type Settings = Pick<BaseMessageProcessorOptions, "startFrom" | "partition" | "version"> & { checkpoints?: unknown };
type Job<EventType extends Event> = {
  processor: Processor<EventType>;
  /** Missing if the processor stores its own. */
  checkpoint?: Checkpoint;
  /** Whether a saved checkpoint overrides `startFrom`. */
  resumes: boolean;
  /** Position of the event that the processor was given last, unless it has finished that. */
  unfinished?: number;
};

/** Passes the events of all streams to its processors, in the order of the feed and at least once. */
export class LeatConsumer<EventType extends Event = Event> implements MessageConsumer<EventType> {
  readonly consumerId: string = randomUUID();
  readonly #feed: Feed;
  readonly #openCheckpoint: (name: string) => Checkpoint;
  readonly #jobs: Job<EventType>[] = [];
  /** The `STOP` results of the user's handlers. Emmett reports a failed handler or transaction in the same form. */
  readonly #ownStops = new WeakSet<object>();
  #run: { stop: AbortController; ended: Promise<unknown> } | undefined;

  constructor(feed: Feed, openCheckpoint: (name: string) => Checkpoint) {
    this.#feed = feed;
    this.#openCheckpoint = openCheckpoint;
  }

  get isRunning(): boolean {
    return this.#run !== undefined;
  }

  get processors(): Processor<EventType>[] {
    return this.#jobs.map(({ processor }) => processor);
  }

  /** Adds a reactor. Its checkpoint is stored in Leat, unless it has the option `checkpoints`. */
  reactor(options: ReactorOptions<EventType, LeatFeedMetadata, DefaultRecord, bigint>): Processor<EventType> {
    const handler = options.eachMessage;
    if (!handler) throw new TypeError("A reactor needs eachMessage: Emmett does not call eachBatch.");
    const eachMessage = async (...given: Parameters<typeof handler>) => {
      const result = await handler(...given);
      if (result && result.type === "STOP") this.#ownStops.add(result);
      return result;
    };
    return this.#add(reactor({ ...options, eachMessage }), options);
  }

  /**
   * Adds a projector. Its checkpoint is stored in Leat, unless it has the option `checkpoints`, or an in-memory
   * database.
   */
  projector(
    options: ProjectorOptions<EventType, LeatFeedMetadata, DefaultRecord, bigint> & InMemory,
  ): Processor<EventType> {
    if (!options.processorId && !options.projection.name) {
      throw new TypeError("A projector needs a processorId, or a projection with a name.");
    }
    if (options.truncateOnStart) {
      throw new TypeError(
        "truncateOnStart would keep the checkpoint. To rebuild, empty the read model and raise version.",
      );
    }
    // `inMemoryProjector` would silently replace `checkpoints` and `processingScope`.
    if (!options.connectionOptions?.database || options.checkpoints || options.processingScope) {
      return this.#add(projector(options), options);
    }
    // The checkpoint is in the database, so that both end with the process, and the next one builds the documents
    // again.
    return this.#add(inMemoryProjector(options as InMemoryProjectorOptions<EventType>), {
      ...options,
      checkpoints: true,
    });
  }

  /** Follows the feed until `stop()`, or until all processors have stopped. The first error stops them all. */
  start(): Promise<void> {
    return this.#runAll(WAIT_SECS);
  }

  /** Processes all events that were appended before the call, and returns. */
  catchUp(): Promise<void> {
    return this.#runAll(undefined);
  }

  /** Waits for the running handlers, and saves the checkpoints. */
  async stop(): Promise<void> {
    this.#run?.stop.abort();
    await this.#run?.ended;
  }

  close(): Promise<void> {
    return this.stop();
  }

  #add(processor: Processor<EventType>, settings: Settings): Processor<EventType> {
    if (this.isRunning) throw new Error("Add processors before the consumer starts.");
    if (this.processors.some(({ id }) => id === processor.id)) {
      throw new Error(`The consumer has a processor ${JSON.stringify(processor.id)} already.`);
    }
    const {
      checkpoints,
      startFrom = "CURRENT",
      partition = defaultProcessorPartition,
      version = defaultProcessorVersion,
    } = settings;
    if (checkpoints && startFrom === "END") {
      throw new TypeError(
        'With startFrom: "END", Emmett ignores the option checkpoints and skips events at each start. ' +
          "Leave out one of the two.",
      );
    }
    // A `Checkpointer` of Emmett would be called for every event, and write to the bucket each time.
    const checkpoint = checkpoints ? undefined : this.#openCheckpoint(`${processor.id}:${partition}:${version}`);
    this.#jobs.push({ processor, checkpoint, resumes: startFrom === "CURRENT" || startFrom === "END" });
    return processor;
  }

  async #runAll(waitSecs: number | undefined): Promise<void> {
    if (this.isRunning) throw new Error("The consumer is running already.");
    if (this.#jobs.length === 0) throw new Error("Add a reactor or projector before the consumer starts.");
    const stop = new AbortController();
    setMaxListeners(this.#jobs.length, stop.signal);
    // Emmett closes its processors on SIGINT and SIGTERM, which would not end a read that waits.
    const unregister = onShutdown(() => stop.abort());
    const errors: unknown[] = [];
    const fail = (error: unknown) => {
      if (!stop.signal.aborted || error !== stop.signal.reason) errors.push(error);
      stop.abort();
    };
    const runs = this.#jobs.map(async (job) => {
      await this.#process(job, waitSecs, stop.signal).catch(fail);
      await job.processor.close({}).catch(fail);
    });
    this.#run = { stop, ended: Promise.all(runs) };
    await this.#run.ended;
    this.#run = undefined;
    unregister();
    if (errors.length > 0) throw explain(errors[0]);
  }

  /** Starts a processor, and returns the position of its first event. */
  async #begin(job: Job<EventType>, stop: AbortSignal): Promise<Position> {
    const from = await job.processor.start({});
    const saved = await job.checkpoint?.load();
    if (job.resumes && saved) {
      await this.#feed.verify(saved, stop);
      return saved;
    }
    const next =
      from === "END" ? await this.#feed.tail(stop) : typeof from === "object" ? Number(from.lastCheckpoint) + 1 : 0;
    // Emmett remembers a checkpoint that it has stored, also if the transaction around it fails.
    if (!job.checkpoint && next > (job.unfinished ?? next)) {
      throw new Error(
        `The processingScope of ${JSON.stringify(job.processor.id)} failed after it had stored a checkpoint. ` +
          "Create a new consumer, which reads it.",
      );
    }
    // An invalid position must not replace the checkpoint.
    if (saved) await this.#feed.read(next, undefined, stop);
    const position = { next };
    await job.checkpoint?.save(position);
    job.resumes = true;
    return position;
  }

  async #process(job: Job<EventType>, waitSecs: number | undefined, stop: AbortSignal): Promise<void> {
    const { processor, checkpoint } = job;
    const isActive = () => processor.isActive && !stop.aborted;
    let position = await this.#begin(job, stop);
    const end = waitSecs ? Infinity : await this.#feed.tail(stop);
    do {
      const changes = await this.#feed.read(position.next, waitSecs, stop);
      if (changes.length === 0 && !waitSecs) return;
      let savedAt = performance.now();
      try {
        for (const change of changes) {
          const event = await this.#feed.eventOf(change, stop);
          // An inactive processor would ignore the event.
          if (!isActive()) break;
          job.unfinished = change.seqNum;
          const result = event && (await processor.handle([event as ReadEvent<EventType, LeatFeedMetadata>], {}));
          // Emmett returns whatever was thrown, even `undefined`.
          if (result && "error" in result && !this.#ownStops.has(result)) throw result.error;
          job.unfinished = undefined;
          if (result && result.type === "STOP" && result.error) throw result.error;
          position = { next: change.seqNum + 1, timestamp: change.timestamp.getTime() };
          if (performance.now() - savedAt < SAVE_EVERY_MS) continue;
          await checkpoint?.save(position);
          savedAt = performance.now();
        }
      } catch (error) {
        // A failure of this save only repeats events, and must not hide the cause.
        await checkpoint?.save(position).catch(() => {});
        throw error;
      }
      await checkpoint?.save(position);
    } while (position.next < end && isActive());
  }
}

/** Adds the remedy to an error of Emmett that names none, and gives a message to a bare `reject()`. */
function explain(error: unknown): unknown {
  if (error === undefined || error === null) return new Error("A processor has failed without an error.");
  if (!(error instanceof Error) || error.message !== DATABASE_REQUIRED_ERROR_MESSAGE) return error;
  return new TypeError(
    "An in-memory projection needs a database: " +
      "give the projector connectionOptions: { database: getInMemoryDatabase() }.",
    { cause: error },
  );
}
