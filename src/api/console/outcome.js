// Sends changes. Without a definite response, a change may have been made, and its error says so.

import { Failure, call } from "./api.js"

/**
 * Whether a failed request may have taken effect. An error without a status comes from an answer that is incomplete.
 * @param {{ status?: number }} error
 */
export const isIndefinite = ({ status }) => status === undefined || status === 0 || status === 408 || status >= 500

/**
 * Waits for a change that was sent. If its outcome is unknown, the error begins with the text `unknown`.
 * @template Result
 * @param {Promise<Result>} sent
 * @param {string} unknown
 * @returns {Promise<Result>}
 */
export async function outcomeOf(sent, unknown) {
  try {
    return await sent
  } catch (error) {
    if (!isIndefinite(error)) throw error
    const cause = error instanceof Failure ? error.message : "The response is incomplete."
    throw new Error(`${unknown} The cause: ${cause}`, { cause: error })
  }
}

/**
 * Sends a change, and yields the JSON of its response.
 * @param {string} method
 * @param {string} path
 * @param {Parameters<typeof call>[2]} [options]
 */
export function change(method, path, options) {
  const sent = call(method, path, options).then((answer) => {
    // A function that ends early can leave an error of its platform, with the status 200.
    if (answer?.errorType) throw new Failure(0, `The function has ended with ${answer.errorType}.`)
    return answer
  })
  return outcomeOf(sent, "It is unknown whether this change was made. Check that before you retry.")
}
