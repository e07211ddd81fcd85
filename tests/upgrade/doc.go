// Package upgrade tests real processes of earlier releases together with the current build. It covers rolling upgrades
// and rollbacks under load, mixed clusters, and old data directories and backups.
// A feature level is a number that says what nodes may write to logs, files and messages. It rises when an operator
// finishes the upgrade. Each node first prepares its files for the new level, after which an older release refuses to
// open them.
//
// The releases are built from git history; tests/internal/releases lists them. The tests need the
// binary (make build):
//
//	go test -tags process ./tests/upgrade                      one rolling upgrade from the newest release
//	go test -tags process,long -timeout 1h ./tests/upgrade     all tests, with each release
package upgrade
