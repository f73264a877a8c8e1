// ESLint's recommended rules. In the console's script, the type checker finds undefined names.
const nodeGlobals = { Buffer: "readonly", console: "readonly", process: "readonly", setTimeout: "readonly" };
module.exports = [
  require("@eslint/js").configs.recommended,
  { files: ["gateway/**/*.js"], rules: { "no-undef": "off" } },
  { files: ["tests/**/*.js"], languageOptions: { sourceType: "commonjs", globals: nodeGlobals } },
];
