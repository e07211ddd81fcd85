// Package admin carries an operator's requests to a cluster. Every flotilla command that contacts a cluster does so
// through a [Client].
//
// [Call] tries the client's servers in turn, and stamps each request so that an order takes effect once, however many
// servers receive it. It gives up early if the config group has no quorum. [Nodes] connects to individual nodes instead,
// and [Client.NewKV] returns a key-value client.
//
// An order is a request that changes the cluster, such as draining a node. Its stamp is an ID that is the same in all
// attempts, so that the cluster recognizes a repetition.
//
// Errors are written for an operator. If a server is unreachable, the client probes its port and names the likely
// mistake, such as the wrong port or a missing certificate.
//
// The package also has the procedures that take several calls: [Client.InitAndWait], [Client.FinishUpgrade] and
// [Scaler]. It parses no flags, and formats no tables.
package admin
