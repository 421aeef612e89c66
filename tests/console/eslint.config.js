// scripts/console runs this with the console's assets copied to ./assets.

import js from '@eslint/js';
import globals from 'globals';

const markup = ['innerHTML', 'outerHTML', 'insertAdjacentHTML', 'setHTMLUnsafe', 'createContextualFragment']
  .map((property) => ({ property, message: 'Names and records must stay text; use h() from dom.js.' }));

export default [
  js.configs.recommended,
  {
    languageOptions: { globals: globals.browser },
    rules: { eqeqeq: 'error', 'prefer-const': 'error', 'max-lines-per-function': ['error', 60] },
  },
  { files: ['*.js'], languageOptions: { globals: globals.node } },
  { files: ['assets/*.js'], rules: { 'no-restricted-properties': ['error', ...markup], 'no-eval': 'error' } },
];
