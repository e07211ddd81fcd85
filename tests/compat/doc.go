// Package compat tests that everything that earlier releases offered still works, because users' programs, scripts and
// dashboards rely on it. Features may be added, but not renamed or removed.
//
// The directory of the latest release, such as v0_8, holds lists of what that release offers. Each release offers everything
// that earlier ones did, so only the lists of the latest are kept:
//
//   - commands.txt: commands, numbers of arguments, and flags with type and default.
//   - json.txt: the fields that commands print with -o json.
//   - wire.txt: RPCs, messages and enums of the .proto files.
//   - metrics.txt: series with type and labels.
//
// The tests of commands and JSON are in cmd/flotilla. [Offers.Compare] says how the lists are recorded.
//
// Releases up to 0.6.0 also match the words of some messages. texts_test.go lists those.
//
// A released gRPC service gets no new RPC, because that adds a method to the Go interface of its client. Add a service.
//
// The Go API has no list. The module in the folder goapi compares it with the commit of each release ("make api").
package compat
