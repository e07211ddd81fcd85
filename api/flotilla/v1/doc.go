// Package flotillav1 contains the protobuf messages and gRPC services of Flotilla, and nothing
// else. The .proto files beside this one define them, and the Go code is generated from them.
//
// This package is for users: its API is kept from release to release. That covers the wire format of kv.proto,
// cluster.proto and channels.proto, and the Go types that a client.Dialer needs: Request, Response and those that they
// contain. All else may change in any release.
package flotillav1

//go:generate go run github.com/flotilla-kv/flotilla/internal/testkit/protogen ../.. flotilla/v1/kv.proto flotilla/v1/raft.proto flotilla/v1/checkpoints.proto flotilla/v1/cluster.proto flotilla/v1/migration.proto flotilla/v1/founding.proto flotilla/v1/upgrade.proto flotilla/v1/pubsub.proto flotilla/v1/backup.proto flotilla/v1/restore.proto flotilla/v1/relay.proto flotilla/v1/tunnels.proto flotilla/v1/access.proto flotilla/v1/settings.proto flotilla/v1/channels.proto flotilla/v1/closure.proto flotilla/v1/verify.proto flotilla/v1/clients.proto flotilla/v1/diagnostics.proto flotilla/v1/usage.proto flotilla/v1/health.proto flotilla/v1/copies.proto flotilla/v1/holds.proto flotilla/v1/leaders.proto
