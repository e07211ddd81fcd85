// Package compat tests that everything still works that earlier releases offered: programs, scripts and dashboards of our
// users rely on it. Add to it, and neither rename nor remove.
//
// The latest release has a folder with lists. It offers all that the releases before it offered, so its lists replace theirs:
//
//   - commands.txt: commands, numbers of arguments, and flags with type and default.
//   - json.txt: the fields that commands print with -o json.
//   - wire.txt: RPCs, messages and enums of the .proto files.
//   - metrics.txt: series with type and labels.
//
// The tests of commands and JSON are in cmd/flotilla. [Offers.Compare] says how the lists are recorded.
//
// A released gRPC service gets no new RPC, because that adds a method to the Go interface of its client. Add a service.
//
// The Go API has no list. The module in the folder goapi compares it with the commit of each release ("make api").
package compat
