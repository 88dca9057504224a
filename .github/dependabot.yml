version: 2
updates:
  - package-ecosystem: cargo
    directories: [/, /chaos/porcupine, /tests/fuzz/libfuzzer]
    schedule: {interval: weekly}
    groups:
      minor:
        update-types: [minor, patch]
  - package-ecosystem: pip
    directories: [/.ci/linters, /clients/python]
    schedule: {interval: monthly}
    versioning-strategy: increase-if-necessary
  - package-ecosystem: npm
    directories: [/.ci/linters, /clients/typescript, /tests/typescript]
    schedule: {interval: monthly}
  - package-ecosystem: github-actions
    directory: /
    schedule: {interval: monthly}
    groups:
      actions:
        patterns: ["*"]
