// Configures the reference of the TypeScript client, with each entry point that its package exports.
import { readFileSync } from "node:fs";
import { resolve } from "node:path";
import { Comment, Converter } from "typedoc";

const client = resolve(import.meta.dirname, "../integrations/typescript");
const { name, exports } = JSON.parse(readFileSync(`${client}/package.json`, "utf8"));

const entryPoints = Object.entries(exports)
  .filter(([, files]) => files.default)
  .map(([path, files]) => ({
    importedAs: name + path.slice(1),
    source: resolve(client, files.default.replace("dist/", "src/").replace(/\.js$/, ".ts")),
  }));

// Names each module as programs import it, and describes it with the first line of its file.
function describeModules(application) {
  application.converter.on(Converter.EVENT_RESOLVE_BEGIN, ({ project }) => {
    project.children.forEach((module, index) => {
      const { importedAs, source } = entryPoints[index];
      const [firstLine] = readFileSync(source, "utf8").split("\n");
      module.name = importedAs;
      module.comment = new Comment([{ kind: "text", text: firstLine.replace("// ", "") }]);
    });
  });
}

export default {
  name: "TypeScript reference",
  entryPoints: entryPoints.map(({ source }) => source),
  plugin: ["typedoc-plugin-markdown", describeModules],
  readme: "none",
  disableSources: true,
  excludeExternals: true,
  excludeInternal: true,
  groupOrder: ["Classes", "Functions", "Constructors", "Properties", "Methods", "*"],
  validation: { notDocumented: true, notExported: false },
  requiredToBeDocumented: ["Class", "Interface", "TypeAlias", "Variable"],
  hidePageHeader: true,
  hideBreadcrumbs: true,
  useCodeBlocks: true,
  useHTMLAnchors: true,
  expandObjects: true,
  expandParameters: true,
  indexFormat: "table",
  parametersFormat: "table",
  interfacePropertiesFormat: "table",
  classPropertiesFormat: "table",
  typeAliasPropertiesFormat: "table",
  typeDeclarationFormat: "table",
  tableColumnSettings: { hideInherited: true, hideOverrides: true, hideModifiers: true },
  pageTitleTemplates: { member: ({ rawName }) => rawName.split(/[<(]/)[0] },
};
