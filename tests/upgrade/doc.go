// Package upgrade tries real processes of earlier releases beside the present build: clusters that
// are upgraded node by node under load and go back, mixed clusters, and data directories.
//
// The releases are built from git history; tests/internal/releases lists them. The tests need the
// binary (make build):
//
//	go test -tags process ./tests/upgrade                      one rolling upgrade from the newest release
//	go test -tags process,long -timeout 1h ./tests/upgrade     all tests, with each release
package upgrade
