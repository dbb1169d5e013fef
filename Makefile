# The commands of the README. Each is a script that prints what it does; set-up is part of it.
.PHONY: demo lab check test bench soak dist package install clean

demo:  ; @scripts/demo.sh
lab:   ; @scripts/lab.sh --reinstall rtx-host --swap-disk mini-pc-3
check: ; @CARGO_INCREMENTAL=1 scripts/test.sh fmt lint quick
test:  ; @scripts/test.sh
bench: ; @scripts/bench.sh
soak:  ; @scripts/soak.sh
# These two build `muster` for both architectures or those in PROVISIONERS, and images for both or those in IMAGES. It takes
# long to make images for the other architecture.
dist:  ; @PROVISIONERS="$(PROVISIONERS)" scripts/dist.sh $(IMAGES)
package: dist ; @rm -rf target/packages && scripts/package.sh target/dist target/packages && scripts/container.sh target/packages
# Only this host's `muster`, and images for arm64 only if they are installed already.
install: PROVISIONERS = $(shell uname -m)
install: IMAGES = x86_64 $(if $(wildcard $(or $(PREFIX),/usr/local)/lib/muster/node-aarch64),aarch64)
install: dist ; @target/dist/install.sh
clean: ; rm -rf target
