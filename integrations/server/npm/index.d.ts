/** Returns the path of the program. Throws an error that names the remedy if it is not installed. */
export function binaryPath(): string;
