// Package process tries the binary as its users run it: real processes on
// loopback that are loaded, killed with -9, stopped and restarted. The harness is
// tests/internal/processes.
//
// The tests need the binary (make build). The tag process selects those of the gate, which need
// only Go, and root for a full disk. The tag long adds all others:
//
//	go test -tags process ./tests/process
//	go test -tags process,long -timeout 1h ./tests/process
//
// A test asserts safety and a generous deadline, and only logs how long something took. Goals for
// speed count only in runs with a flag such as -soak, which have the machine to themselves.
package process
