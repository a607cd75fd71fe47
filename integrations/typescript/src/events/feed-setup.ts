// Creates a basin with an indexed feed, as far as they are missing, and warns about settings that differ.
//
// Each step reads first. So it changes nothing that an operator has chosen, a complete setup costs no write, and the
// next call finishes an interrupted one.

import { hasCode, LeatError } from "../errors.js";
import { namespaceOf } from "../http/connection.js";
import type { Request } from "../http/connection.js";
import type { Client } from "./client.js";
import { FEED_NAME } from "./feed.js";
import type { Page } from "./pages.js";
import { FOREVER, isReadable } from "./setup.js";

const TAKEN = "resource_already_exists";

type Retention = { retention_policy?: { age?: number } | null };
type Feed = Retention & { name: string; history: boolean; bodies: boolean; state: "enabling" | "active" | "removing" };
type Basin = { create_stream_on_append?: boolean; default_stream_config?: Retention | null };

export class FeedSetup {
  readonly #client: Client;
  readonly #basinPath: string;
  readonly #basinName: string;

  constructor(client: Client) {
    this.#client = client;
    this.#basinPath = `basins/${encodeURIComponent(client.options.basin)}`;
    this.#basinName = JSON.stringify(client.options.basin);
  }

  async run(): Promise<void> {
    try {
      const feed = await this.#ensureFeed();
      this.#checkFeed(feed);
      const basin = await this.#call<Basin>({ path: this.#basinPath }).catch(ignoring("permission_denied"));
      if (basin) this.#checkBasin(basin);
      await this.#ensureIndex();
    } catch (error) {
      if (!(error instanceof LeatError) || error.code !== "permission_denied") throw error;
      if (error.reason !== "read_only") return this.#warnUnlessFeedExists(error);
      if (!(await isReadable(this.#client))) throw error;
    }
  }

  /** The token may be meant only for other streams, and a read of a missing feed fails by itself. */
  async #warnUnlessFeedExists(refusal: LeatError): Promise<void> {
    if (await this.#client.reader.isFeed({})) return;
    const fact = `This token may not check or enable the feed "${FEED_NAME}".`;
    this.#warn(`${fact} If it is missing, call setUp with a token that may. ${refusal.message}`);
  }

  /** Throws if another feed or an ordinary stream is in the way. */
  async #ensureFeed(): Promise<Feed> {
    let feed = await this.#findFeed().catch((error: unknown) => {
      if (!hasCode(error, "basin_not_found")) throw error;
      return this.#createBasin();
    });
    if (!feed && (await this.#streamExists())) {
      // Another process may just have enabled the feed.
      feed = await this.#findFeed();
      if (!feed) throw this.#ordinaryStream();
    }
    if (!feed || feed.state === "removing") return this.#putFeed({ history: true, ...FOREVER });
    if (feed.name === FEED_NAME) return feed.state === "active" ? feed : this.#putFeed({});
    const fact = `The feed of the basin ${this.#basinName} is named ${JSON.stringify(feed.name)}`;
    throw new LeatError(TAKEN, `${fact}, so setUp has not created "${FEED_NAME}". Open that name instead.`);
  }

  async #createBasin(): Promise<void> {
    const config = { create_stream_on_append: true, default_stream_config: FOREVER };
    const body = JSON.stringify({ basin: this.#client.options.basin, config });
    await this.#call({ path: "basins", body }).catch(ignoring(TAKEN));
  }

  #findFeed(): Promise<Feed | undefined> {
    return this.#call<Feed>({ path: `${this.#basinPath}/feed`, expects: "state" }).catch(ignoring("feed_not_found"));
  }

  /** Omitted settings keep their values. */
  async #putFeed(settings: object): Promise<Feed> {
    const body = JSON.stringify(settings);
    try {
      return await this.#call({ method: "PUT", path: `${this.#basinPath}/feed`, body, expects: "state" });
    } catch (error) {
      // A token that may not see the settings of streams learns only now that the name is taken.
      throw hasCode(error, TAKEN) ? this.#ordinaryStream() : error;
    }
  }

  async #streamExists(): Promise<boolean> {
    const config = this.#call({ ...this.#ofStream(""), expects: "retention_policy" });
    return Boolean(await config.catch(ignoring("basin_not_found", "stream_not_found", "permission_denied")));
  }

  async #ensureIndex(): Promise<void> {
    const need = await this.#needForIndex();
    if (need === "none") return;
    try {
      await this.#call({ ...this.#ofStream("/index"), method: "PUT" });
    } catch (error) {
      if (need === "unknown" || !(error instanceof LeatError) || error.code !== "permission_denied") throw error;
      const fact = `The feed "${FEED_NAME}" has no index, and setUp may not create it.`;
      this.#warn(`${fact} Call setUp with a token that may. ${error.message}`);
    }
  }

  /** Only an indexed stream has an edition. With a tenant's token, the name means another stream. */
  async #needForIndex(): Promise<"certain" | "unknown" | "none"> {
    const request = { ...this.#ofStream("/events", { before: 0, limit: 1 }), expects: "events" };
    try {
      const { body, headers } = await this.#client.connection.call<Page>(request);
      return body.edition === undefined && namespaceOf(headers) === undefined ? "certain" : "none";
    } catch (error) {
      if (hasCode(error, "permission_denied")) return "unknown";
      if (hasCode(error, "stream_not_found")) return "none";
      throw error;
    }
  }

  #checkFeed({ retention_policy, history, bodies }: Feed): void {
    const warn = (text: string) => this.#warn(`The feed "${FEED_NAME}" ${text}`);
    const remedy = "remove the feed, and call setUp again.";
    const age = retention_policy?.age;
    if (age) warn(`deletes events after ${age} seconds: set its retention_policy to {"infinite":{}}.`);
    if (!history) warn(`was enabled without history, so it lacks the events from before that. To get them, ${remedy}`);
    if (!bodies) warn(`was enabled without bodies, so its events have no data. To get it, ${remedy}`);
  }

  #checkBasin({ create_stream_on_append, default_stream_config }: Basin): void {
    if (!create_stream_on_append) {
      const remedy = "set its create_stream_on_append to true, or call setUp for each stream.";
      this.#warn(`The basin ${this.#basinName} does not create streams on append: ${remedy}`);
    }
    const age = default_stream_config?.retention_policy?.age;
    if (!age) return;
    const remedy = 'set the retention_policy of its default_stream_config to {"infinite":{}}.';
    this.#warn(`New streams of the basin ${this.#basinName} delete events after ${age} seconds: ${remedy}`);
  }

  #ordinaryStream(): LeatError {
    const fact = `"${FEED_NAME}" is an ordinary stream in the basin ${this.#basinName}`;
    const remedy = "To get the events of all streams, delete that stream, and call setUp again.";
    return new LeatError(TAKEN, `${fact}, so setUp has not enabled the feed. ${remedy}`);
  }

  #warn(message: string): void {
    this.#client.warnings.once(message, message);
  }

  #ofStream(route: string, parameters: Request["parameters"] = {}): Request {
    return { path: this.#client.path + route, parameters: { basin: this.#client.options.basin, ...parameters } };
  }

  async #call<Body>(request: Request): Promise<Body> {
    return (await this.#client.connection.call<Body>(request)).body;
  }
}

function ignoring(...codes: string[]): (error: unknown) => undefined {
  return (error) => {
    if (!codes.some((code) => hasCode(error, code))) throw error;
  };
}
