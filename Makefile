# The commands of the README. Each is a script that checks the host, installs what it needs, and prints what it does.
.PHONY: demo test test-all test-rest check lab bench soak install uninstall dist package clean clean-cache
.NOTPARALLEL:

demo:      ; @scripts/demo.sh
test:      ; @scripts/test.sh quick cluster
test-rest: ; @scripts/test.sh fmt lint deny bare ops slow firmware demo
test-all:  ; @scripts/test.sh
check:     ; @CARGO_INCREMENTAL=1 scripts/test.sh fmt lint lib
lab:       ; @scripts/lab.sh --reinstall rtx-host --swap-disk mini-pc-3
bench:     ; @scripts/bench.sh
soak:      ; @scripts/soak.sh $(if $(filter-out 0 no,$(RESUME)),--resume) $(PARTS)
install:   ; @PROVISIONERS="$(PROVISIONERS)" scripts/install-from-source.sh $(IMAGES)
uninstall: ; @scripts/uninstall.sh
# These two build `muster` for both architectures or those in PROVISIONERS, and images for both or those in IMAGES. It takes
# long to make images for the other architecture.
dist:      ; @PROVISIONERS="$(PROVISIONERS)" scripts/dist.sh $(IMAGES)
package: dist ; @rm -rf target/packages && scripts/package.sh target/dist target/packages && scripts/container.sh target/packages
clean:     ; rm -rf target
clean-cache: ; @scripts/clean-cache.sh
