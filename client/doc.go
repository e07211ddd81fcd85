// Package client is the Go client of Flotilla.
//
//	import "github.com/flotilla-kv/flotilla/client"
//
//	c, err := client.New(client.Options{Servers: []string{"127.0.0.1:7000"}})
//	if err != nil {
//		return err
//	}
//	defer c.Close()
//	_, err = c.Put(ctx, "greeting", []byte("hello"), client.TTL(time.Hour))
//
// This package is for users: its API is kept from release to release.
//
// A [Client] finds the node that serves a key, and keeps working while nodes fail and shards move.
// All its methods are safe for concurrent use.
//
// # Where to start
//
//   - One key: [Client.Get], [Client.Put], [Client.Incr].
//   - Several keys, all or nothing: [Client.Update]. It also takes collections; see [Tx.Hash].
//   - Keys in order, or page by page: [Client.Scan], with [Reverse] and [After].
//   - Locks and elections: [Client.Lock], [Client.Holder].
//   - Keys that vanish when their program dies: [Client.NewOwner].
//   - An up-to-date copy of keys in memory: [Client.Mirror].
//   - Publish and subscribe: [Client.Publish], [Client.Subscribe].
//   - Keys spread over your own workers: package [github.com/flotilla-kv/flotilla/client/partition].
//   - Which node serves a key: [Client.Locate], [Client.Routes], [Client.GroupByNode]. Counters: [Client.Stats].
//   - A cluster for a test: package [github.com/flotilla-kv/flotilla/node/flotillatest].
//
// Most programs can ignore [Client.Submit], [Dialer], [Conn], [Target] and [MapSource]. They exist for proxies and for
// other transports.
//
// # Consistency
//
// Reads are linearizable: they see every write that was acknowledged before they began. The option
// [Follower] lets any replica answer. [Stale] also allows the answer to be out of date.
//
// A write takes effect at most once, even if the client has to send it several times.
//
// A [Txn] reads or changes any keys atomically. If one of its operations fails, nothing
// changes, unless you use [Txn.Independently]. A transaction is cheapest if its keys have a
// common tag in braces, such as "cart{7}" and "order{7}", because they are then in one shard.
// [Client.Batch] is not atomic.
//
// [Client.MultiGet], [Client.Scan] and [Client.Count] read one moment. [Client.View] does that for several calls.
//
// # Zones
//
// With [Options].PreferZone, a replica in the application's zone answers the application's reads, so that values do
// not cross zones. The reads stay linearizable, because the replica first asks the leader for its commit index.
// If the replica is down or lags, the leader answers.
//
// Some reads always go to the leader: Redis commands on keys of several groups, and transactions that compare
// keys of several shards. The option has no effect on writes and watches.
//
// # Expiry
//
// [TTL], [ExpireAt] and [Client.Expire] make a key expire. If the time has already passed, the key expires
// at once: [Client.Get] then returns [ErrNotFound]. TTL(0) means that the key does not expire. For a
// fixed deadline, use ExpireAt, because a TTL computed with time.Until can be exactly 0, or below the
// minimum of a millisecond.
//
// # Collections and Redis commands
//
// Besides strings, keys can hold hashes, lists, sets, sorted sets and streams. Redis clients see the
// same data. [Client.Hash], [Client.List], [Client.Set], [Client.SortedSet] and [Client.Stream]
// have methods for the common operations.
//
// [Client.Do] runs any other Redis command on keys, and [Client.Eval] runs a script. [CommandOp] makes
// commands part of a transaction or a batch. Like all other calls, they are retried, and take effect
// at most once.
//
// Redis clients can choose one of 16 databases. [Client.Database] does the same. The default is
// database 0.
//
// # Deadlines and errors
//
// A call is retried until its context ends. If the context has no deadline, [Options].Timeout
// applies.
//
// If a write or transaction fails with [ErrUnknownOutcome], for example because its deadline has
// passed, it may have taken effect. A second call of [Client.Incr] would be a new write and could
// count twice. So call [Client.Outcome] first. If it returns [NotApplied], the write will never be
// applied, and you can safely repeat it. Call it soon: the cluster remembers a write for less than an
// hour. ExampleClient_Outcome shows how.
//
// If a write or transaction fails with any other error, it had no effect.
//
// # Mistakes
//
// A call fails with [ErrInvalid] if an argument could lose data, such as [Limit] in a [Client.Clear], or TTL(30). Other
// arguments are harmless, but probably do not mean what the caller thinks: a [Range] whose start is above its end, a
// prefix with a *, or an option that a later one replaces. The call then works as documented, and the client logs a
// warning with the caller's file and line. It does so once for each kind of call and mistake, to [Options].Logger or else
// to [log/slog.Default].
//
// # Watches
//
// A [Watcher] delivers each change of a key or prefix once. It continues when nodes fail or shards
// move, and a later watch can resume from its token. If the cluster no longer has all changes, the
// watcher reports a reset and delivers the current keys. [Client.WatchNames] reports only the names of
// changed keys.
//
// # Feature levels
//
// Some behavior depends on the cluster's feature level, which rises when the operator finishes an upgrade. The methods
// concerned say so.
package client

// How the client works
//
// Package routing decides where to send each request and what to do after a response. It is a pure state machine, and
// its documentation explains sessions, lanes and frames. This package calls it under a lock, and sends and receives
// afterwards.
//
// There is one connection to each node (link.go). Requests that are queued while a message is being sent go into the next
// message together. Large requests get a second connection, and urgent ones a third if the first is congested. Watches
// share another connection with the streams of shard maps and of leader announcements (watchconn.go).
//
// Nodes run this client too. Package nodeapi has what only they need.
