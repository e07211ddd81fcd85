// Package security protects a node's connections with TLS.
//
// With TLS files (internal/network/tlsfiles), all gRPC, RESP and HTTP connections use TLS, in both directions. [TLS] defines
// which clients must present a certificate, and tests new files against the other nodes.
//
// Package guard decides what a caller may do once it is connected.
package security
