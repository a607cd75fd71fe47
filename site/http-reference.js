// Writes docs/openapi.yaml as Markdown into a folder, with a page for each operation and schema.
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { createOpenApiMarkdownRenderer } from "@scalar/openapi-to-markdown";
import { parse } from "yaml";

const source = readFileSync(`${import.meta.dirname}/../docs/openapi.yaml`, "utf8");
const api = parse(source);
const renderer = await createOpenApiMarkdownRenderer(source);
/** @type {{ mode: "linked", resolveUrl: (schema: { name: string }) => string }} */
const schemaReferences = { mode: "linked", resolveUrl: ({ name }) => `../schemas/${name}.md` };

function write(page, ...lines) {
  const file = join(process.argv[2], page);
  mkdirSync(dirname(file), { recursive: true });
  writeFileSync(file, lines.join("\n"));
}

const operations = Object.entries(api.paths).flatMap(([path, item]) =>
  Object.entries(item)
    .filter(([, operation]) => operation.responses)
    .map(([method, operation]) => ({ ...operation, path, method })),
);

const topics = [];
for (const tag of api.tags) {
  const folder = tag.name.toLowerCase().replaceAll(" ", "-");
  const rows = [];
  for (const { operationId, summary, method, path } of operations.filter(({ tags }) => tags.includes(tag.name))) {
    const name = `${method}-${operationId}.md`;
    const page = await renderer.render({ operation: { operationId }, schemaReferences });
    // The addresses are the same for all operations.
    write(`${folder}/${name}`, page.replace(/^## Effective servers\n.*?(?=^## )/ms, ""));
    rows.push(`| [${summary}](${name}) | \`${method.toUpperCase()} ${path}\` |`);
  }
  write(`${folder}/README.md`, `# ${tag.name}`, `${tag.description}.\n`, "| Task | Request |", "|-|-|", ...rows);
  topics.push(`| [${tag.name}](${folder}/README.md) | ${tag.description} |`);
}

const schemas = Object.keys(api.components.schemas).sort();
for (const model of schemas) write(`schemas/${model}.md`, await renderer.render({ model, schemaReferences }));
write("schemas/README.md", "# Schemas", ...schemas.map((name) => `- [${name}](${name}.md)`));

write("openapi.yaml", source);
write(
  "README.md",
  "# HTTP reference",
  "These pages are generated from [the OpenAPI document](openapi.yaml).\n",
  "| Topic | Content |",
  "|-|-|",
  ...topics,
  "| [Schemas](schemas/README.md) | The objects in requests and responses |",
  "## Conventions",
  api.info.description,
);
