// The paths begin at the top of the repository, from where `npm run lint` starts ESLint.
import js from "@eslint/js";
import { defineConfig } from "eslint/config";
import globals from "globals";

export default defineConfig(
  js.configs.recommended,
  {
    rules: { eqeqeq: "error", "no-var": "error", "prefer-const": "error" },
  },
  {
    ignores: ["tests/javascript/**"],
    languageOptions: { sourceType: "script", globals: globals.browser },
  },
  {
    files: ["tests/javascript/**"],
    languageOptions: { globals: globals.node },
  },
  {
    files: ["django_idempotency/**"],
    rules: { curly: "error", "one-var": ["error", "never"] },
  },
  {
    files: ["**/browsable_api.js"],
    languageOptions: { globals: { jQuery: "readonly" } },
  },
  {
    files: ["example_project/demo/checkout/page.js"],
    languageOptions: { sourceType: "module" },
  },
  {
    files: ["**/probe.js"],
    languageOptions: { globals: { probe: "readonly" } },
  },
  {
    // The page that loads this recipe calls its functions.
    files: ["**/pay.js"],
    rules: { "no-unused-vars": ["error", { vars: "local" }] },
  },
);
