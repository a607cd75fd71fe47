"""The three functions of template.yaml. Each has a module, so that it imports only what it needs."""
