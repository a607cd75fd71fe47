// Keeps the view current. Next.js compiles this file apart from the pages.

export async function register() {
  if (process.env.NEXT_RUNTIME !== "nodejs") return;
  const { desk, people } = await import("./desk.js");
  desk.followView(people).catch(console.error);
}
