// Package process tests the binary as users run it. The nodes are real processes on loopback, which the tests put
// under load, kill with -9, stop and restart. The harness is tests/internal/processes.
//
// The tests need the binary (make build). The build tag "process" selects the tests of the gate. They need only Go,
// and root to simulate a full disk. The tag "long" adds all other tests:
//
//	go test -tags process ./tests/process
//	go test -tags process,long -timeout 1h ./tests/process
//
// A test asserts safety and a generous deadline, and only logs how long an operation took. Performance goals are
// checked only with a flag such as -soak, because such runs have the machine to themselves.
package process
