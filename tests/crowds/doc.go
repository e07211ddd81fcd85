// Package crowds sends crowds of clients to each port of real nodes, and checks that the nodes stay within their
// memory, including what their sockets hold. It needs Linux.
//
// The crowds are in package tests/internal/crowd. The bystander is an ordinary client that runs beside a crowd, and
// must be served throughout. A mirror is a client.Mirror: a local copy of the keys with a prefix, which a watch keeps
// up to date.
//
//	make crowds
//	make crowds ONLY=Mirrors MIB=2048 NODES=1
//	make crowds ONLY=Limits MIB=2048
//	make crowds ONLY=redis/slow MIB=2048 TIMES=10 NODES=1
package crowds
