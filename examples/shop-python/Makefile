# For `sam build`. All functions share the folder dist, so the target of one function builds it.
.PHONY: build-Setup
build-Setup:
	python3 build.py
	cp -R dist/. "$${ARTIFACTS_DIR:?run sam build instead of make}"
