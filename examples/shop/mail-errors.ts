// Tells a refused address from an outage of the mail service. Adapt this file if you do not use Nodemailer.

/** Nodemailer adds these fields. `command` is the command of SMTP that has failed, and `response` its reply. */
type MailError = Partial<Error> & { code?: unknown; command?: string; response?: unknown };

/** Many servers refuse a login or a sender only in their reply to the recipient. */
const ABOUT_THE_SHOP = /^(503|53\d)|\b5\.1\.[78]\b|\b(sender|client host|authenticat|relay(?! recipient))/i;

export function isRefusedAddress(thrown: unknown): boolean {
  const error: MailError = Object(thrown);
  // Nodemailer has found the sender or the recipient invalid before it has sent anything.
  if (error.code === "EENVELOPE" && !error.response) return /^[^"]*recipient/.test(String(error.message));
  // A customer chooses the words in an address, so they must not count.
  const reply = replyOf(error).replace(/<[^>]*>|[^\s@]*@\S*/g, "");
  if (ABOUT_THE_SHOP.test(reply)) return false;
  if (error.command === "RCPT TO") return reply.startsWith("5");
  // Some servers look for the mailbox only when they have the text.
  if (error.command === "DATA") return /^5\d\d[ -]5\.(1\.[1-3]|2\.[12])\b/.test(reply);
  // Without a command, only the codes for a malformed, unknown or full mailbox count.
  return error.command === undefined && /^(501|55[0-3])\b/.test(reply);
}

/** The parts of an error that cannot contain an address, such as "Error EAUTH 535 5.7.8". */
export function codesOf(thrown: unknown): string {
  const error: MailError = Object(thrown);
  const names = [error.name, error.code].filter((name) => typeof name === "string" && /^\w+$/.test(name));
  const status = /^[45]\d\d\b([ -][45]\.\d+\.\d+\b)?/.exec(replyOf(error));
  return [...names, status?.[0]].filter(Boolean).join(" ");
}

function replyOf({ response, message }: MailError): string {
  return typeof response === "string" ? response : String(message);
}
