// Package upgrade tests real processes of earlier releases together with the current build. It covers rolling upgrades
// and rollbacks under load, mixed clusters, and old data directories.
//
// The releases are built from git history; tests/internal/releases lists them. The tests need the
// binary (make build):
//
//	go test -tags process ./tests/upgrade                      one rolling upgrade from the newest release
//	go test -tags process,long -timeout 1h ./tests/upgrade     all tests, with each release
package upgrade
