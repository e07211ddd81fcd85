// Package lockpb has the messages of etcd's lock and election services, as they are on the wire.
//
// etcd defines them in the module of its server, which is too large to depend on. The names of the messages differ from
// etcd's, so that a Go binary can link both this package and etcd's. The port serves the services under etcd's names.
package lockpb

//go:generate go run github.com/flotilla-kv/flotilla/internal/testkit/protogen .. lockpb/etcdlock.proto
