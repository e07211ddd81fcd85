// Package crowds sends crowds of clients to each port of real nodes, and checks that the nodes stay within their
// memory, including what their sockets hold. It needs Linux.
//
// The crowds are in package tests/internal/crowd. The bystander is an ordinary client that runs beside a crowd, and
// must be served throughout. A mirror is a client.Mirror: a local copy of the keys with a prefix, which a watch keeps
// up to date.
//
//	make run NAME=crowds
//	make run NAME=crowds/mirrors
//	make run NAME=crowds/views
//	make run NAME=crowds/limits
//	make run NAME=crowds/ports ARGS='-run TestCrowds/redis/slow -mib 2048 -times 10 -nodes 1'
package crowds
