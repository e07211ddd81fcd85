// Package process tests the binary as users run it. The nodes are real processes on loopback, which the tests put
// under load, kill with -9, stop and restart. The harness is tests/internal/processes.
//
// The tests need the binary (make build). The build tag "process" selects the tests that every change must pass. They
// need only Go. Some are skipped without redis-server, or without root to simulate a full disk. The tag "long" adds
// all other tests:
//
//	go test -tags process ./tests/process
//	go test -tags process,long -timeout 1h ./tests/process
//
// A test asserts safety and a generous deadline, and only logs how long an operation took. Performance goals are
// checked only with a flag such as -soak, because such runs have the machine to themselves. The helper soakOrShort picks a
// test's full size with -soak, and a small one otherwise.
//
// # Terms
//
//   - The finder port is a node's second Redis port, at which Sentinel and cluster clients find the nodes.
//   - A virtual etcd is one named set of keys, leases and revisions that the etcd port serves.
//   - A judge is another project's program or test suite, which runs unchanged against the etcd port.
//   - A page is a part of a large collection or string. It is stored like a separate key.
//   - An archive is the process that keeps copying a cluster's logs to a backup location, and also the data that it has
//     written. A restore can go back to any time that the archive covers.
//   - The cut of a backup is the time as of which it holds all keys, in Unix milliseconds.
//   - A standby is a second cluster to which the follow process (flotilla follow) applies an archive. A take-over turns
//     it into the primary.
//   - A frozen cluster refuses reads and writes, so that a take-over or an export misses no write.
//   - A feature level says what nodes may write to logs, files and messages. It rises when an upgrade is finished.
package process
