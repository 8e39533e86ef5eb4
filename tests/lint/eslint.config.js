// ESLint's recommended rules. `cargo xtask lint` names the files, relative to the root of the tree.

import js from '@eslint/js';
import globals from 'globals';

export default [
  js.configs.recommended,
  {
    languageOptions: { globals: globals.browser },
    linterOptions: { reportUnusedDisableDirectives: 'error' },
    rules: { eqeqeq: ['error', 'always', { null: 'ignore' }], 'no-var': 'error', 'prefer-const': 'error' },
  },
  // Tests run in Node, and send functions to the browser.
  { files: ['tests/**'], languageOptions: { globals: globals.node } },
];
