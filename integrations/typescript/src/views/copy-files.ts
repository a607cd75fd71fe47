// Compresses and expands copies through files, so that their size costs no memory.

import { createReadStream, createWriteStream } from "node:fs";
import { pipeline } from "node:stream/promises";
import { constants, createBrotliCompress, createBrotliDecompress } from "node:zlib";

/** A scrub needs three times the size of the tables, and a function on Lambda has 512 MB of disk by default. */
export const COPY_BYTES_MAX = 128 << 20;
const COMPRESSION = { params: { [constants.BROTLI_PARAM_QUALITY]: 4 } };

export function compress(from: string, to: string, signal: AbortSignal | undefined): Promise<void> {
  return pipeline(createReadStream(from), createBrotliCompress(COMPRESSION), createWriteStream(to), { signal });
}

export function expand(parts: AsyncIterable<Buffer>, to: string): Promise<void> {
  return pipeline(parts, createBrotliDecompress(), withinLimit, createWriteStream(to));
}

async function* withinLimit(chunks: AsyncIterable<Buffer>): AsyncGenerator<Buffer, void> {
  let bytes = 0;
  for await (const chunk of chunks) {
    bytes += chunk.length;
    if (bytes > COPY_BYTES_MAX) throw new Error("it is too large");
    yield chunk;
  }
}
