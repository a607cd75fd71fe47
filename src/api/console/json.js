// Takes valid JSON apart without parsing its values, which would round numbers and reorder fields.

/** A string, or a sign that structures JSON. */
const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[[\]{},:]/g

/**
 * The texts of the elements of an array. For an object, names and values alternate.
 * @param {string} json
 * @returns {string[]}
 */
export function partsOf(json) {
  const parts = []
  let depth = 0
  let start = json.search(/[[{]/) + 1
  for (const { 0: token, index } of json.matchAll(TOKEN)) {
    if (token === "[" || token === "{") depth += 1
    if (token === "]" || token === "}") depth -= 1
    const isSeparator = depth === 1 && (token === "," || token === ":")
    if (isSeparator || depth === 0) {
      parts.push(json.slice(start, index).trim())
      start = index + 1
    }
  }
  return parts.filter((part) => part !== "")
}

/**
 * The texts of the values of an object, by their names.
 * @param {string} json
 * @returns {Map<string, string>}
 */
export function fieldsOf(json) {
  const parts = partsOf(json)
  const fields = new Map()
  for (let at = 0; at < parts.length; at += 2) fields.set(JSON.parse(parts[at]), parts[at + 1])
  return fields
}
