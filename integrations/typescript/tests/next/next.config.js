// The package of the client has a lock file further up, which would make its folder the root.
export default { turbopack: { root: import.meta.dirname } };
