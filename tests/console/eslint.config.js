import js from "@eslint/js";

export default [
  js.configs.recommended,
  {
    rules: {
      // TypeScript checks the names.
      "no-undef": "off",
      "prefer-const": "error",
      eqeqeq: "error",
      "max-len": ["error", 100],
      "max-lines": ["error", 800],
      "max-lines-per-function": ["error", 70],
    },
  },
];
