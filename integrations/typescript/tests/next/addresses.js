// A module that `apply` calls, so that each bundle has its own name for it.

export function addressOf(name) {
  return `${name.toLowerCase()}@example.com`;
}
