// ESLint's recommended rules for the console's script. The type checker finds undefined names.
module.exports = [require("@eslint/js").configs.recommended, { rules: { "no-undef": "off" } }];
