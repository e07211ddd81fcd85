// Package node runs one node of a cluster. It connects the log store, the state store, the
// transport, the host of all groups, gossip, the controller, the server of the replica groups and
// the client library, and serves gRPC, RESP and HTTP.
//
// node.go shows the order in which these parts open and close. The parts make all decisions about
// the cluster; this package makes none.
//
// With TLS files (internal/base/tlsfiles), all gRPC, RESP and HTTP connections use TLS, in both
// directions. tls.go defines which clients must present a certificate.
//
// # What it refuses
//
// Start fails if the data dir is in use, belongs to another node or has a newer format, if a port
// is taken, if the name is empty or too long, or if other nodes would reject its certificate.
//
// If a disk fails, the node cannot continue. [Node.Failed] then delivers the error, and the
// process must exit.
package node
