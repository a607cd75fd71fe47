// The recommended rules, for code that runs in Node or in a browser.
import js from "@eslint/js";
import stylistic from "@stylistic/eslint-plugin";
import { defineConfig } from "eslint/config";
import globals from "globals";
import typescript from "typescript-eslint";

export default defineConfig(
  js.configs.recommended,
  { files: ["**/*.{ts,mts,cts,tsx}"], extends: [typescript.configs.recommended] },
  { languageOptions: { globals: { ...globals.node, ...globals.browser } } },
  {
    plugins: { "@stylistic": stylistic },
    rules: {
      // Prettier moves a long statement below its `if`, but adds no braces.
      curly: ["error", "multi-line"],
      // Prettier does not wrap comments and strings, and it keeps the head of a test on one line.
      "@stylistic/max-len": ["error", { code: 120, ignorePattern: /^ *test\(/.source }],
    },
  },
);
