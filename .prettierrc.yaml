printWidth: 120
overrides:
  # These folders have the style of their files that are exempt from formatting.
  - files: ["src/api/console/**", "tests/conformance/**"]
    options:
      semi: false
