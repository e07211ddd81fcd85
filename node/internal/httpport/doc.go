// Package httpport serves a node's HTTP port: metrics, health checks, the page of the cluster and profiles.
//
// Metrics and health checks are open to everybody. All other paths pass [Options.Protect]. The port serves no values, and
// shows the names of keys only as [MayShowKeyNames] allows.
package httpport
