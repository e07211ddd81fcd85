package resp

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/keys/snapshot"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/pipeline"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Backend is the cluster behind a Server. In a node it is the node's own client.
type Backend interface {
	// NewLane returns a lane for a new connection. It need not be closed.
	NewLane() Lane
	// Map returns the newest shard map, nil if there is none yet.
	Map() *shardmap.Map
	// Leader returns the node that leads a group. It may return 0 if that is another node. It is called for each key, so
	// it must be cheap.
	Leader(raft.GroupID) raft.NodeID
	// Info returns what INFO shows of the node.
	Info() Info
	// Identity is like Info, but leaves out the numbers of keys, which are expensive to count.
	Identity() Info
}

// Lane runs the requests of one connection. It is the connection's handle on the cluster.
type Lane interface {
	// Submit runs a request. It
	// calls done exactly once, from any goroutine, perhaps before it returns. It must not
	// block for long. The request must not be changed until done is called.
	//
	// The lane routes, numbers and retries the request, and gives up after
	// Request.timeout_ms. Requests to the same shard take effect in order, unless SetSerial was called. A request
	// whose outcome is unknown has no effect after a later one has taken effect.
	//
	// An error may have a method Code() flotillav1.Code for the kind of failure. Without
	// it, the outcome counts as unknown. An error with code UNKNOWN may wrap the reason.
	// A method NoSpace() bool reports whether the cause is a nearly full disk.
	//
	// A request may be a Request.Frame: small commands that are encoded together, and that the lane joins with those of
	// other connections. The response to a frame is valid only until done returns.
	Submit(req *flotillav1.Request, done func(*flotillav1.Response, error))
	// ReadTogether calls the function read until all its requests have seen one moment; see nodeapi.Lane.
	ReadTogether(timeout time.Duration, scope snapshot.Scope, read func(*snapshot.Snapshot) error) error
	// SetSerial says that the caller orders its requests itself. It must be called before the first Submit.
	SetSerial()
}

// Info describes the node for the command INFO. -1 means that a number is not known.
type Info struct {
	ClusterID string
	NodeID    uint64
	NodeName  string
	// Keys is the approximate number of keys in the cluster.
	Keys int64
	// Others maps each database other than 0 to its approximate number of keys.
	Others map[int]int64
	// Expiring is the approximate number of keys with an expiry time in each database.
	Expiring map[int]int64
}

// attempt submits a request, and resubmits it after each BUSY until the request times out. Nobody else would: the lane
// retries only requests that it has accepted, and Redis clients must not retry automatically (see notApplied).
type attempt struct {
	lane Lane
	req  *flotillav1.Request
	// owner receives the final response.
	owner interface {
		answered(*flotillav1.Response, error)
	}
	// client is the connection that waits for the response, or nil if the request serves several connections.
	client *admit.Owner
	// isRead is true if the request has no effect, so that it can be dropped when the client has gone.
	isRead   bool
	deadline time.Time
	// busyCount counts the BUSY responses so far.
	busyCount int
	// done caches the method value a.answered, which would otherwise be allocated for each submit.
	done func(*flotillav1.Response, error)
}

// Bounds of the backoff after a BUSY response.
const (
	busyPauseMin = 5 * time.Millisecond
	busyPauseMax = 200 * time.Millisecond
)

// start submits the request. owner.answered is called once.
func (a *attempt) start(limit time.Duration) {
	a.deadline = time.Now().Add(limit)
	a.busyCount = 0
	a.submit(limit)
}

func (a *attempt) submit(timeLeft time.Duration) {
	a.req.Owner = uint64(a.client.Tag())
	if a.client.Gone() {
		if a.isRead {
			a.owner.answered(&flotillav1.Response{Code: flotillav1.Code_BUSY, Message: "the client has closed the connection"}, nil)
			return
		}
		a.req.Owner = 0 // The write must still be able to wait for memory at its leader.
	}
	a.req.TimeoutMs = uint32(max(timeLeft.Milliseconds(), 1))
	if a.done == nil {
		a.done = a.answered
	}
	a.lane.Submit(a.req, a.done)
}

// wasDropped reports whether a request failed because its client lacks memory for the response or has disconnected,
// or because it should be divided. Such a failure says nothing about the health of the shard.
func (a *attempt) wasDropped(resp *flotillav1.Response, code flotillav1.Code) bool {
	if code == flotillav1.Code_OK {
		return false
	}
	return resp.GetNeedBytes() > 0 || pipeline.HasChangedKeys(resp) || (a.isRead && a.client.Gone())
}

func (a *attempt) answered(resp *flotillav1.Response, err error) {
	code := answerCode(resp, err)
	if code == flotillav1.Code_BUSY && !a.wasDropped(resp, code) {
		pause := backoff.Backoff{First: busyPauseMin, Max: busyPauseMax}.Delay(a.busyCount)
		a.busyCount++
		if time.Until(a.deadline) > pause {
			time.AfterFunc(pause, func() { a.submit(time.Until(a.deadline)) })
			return
		}
	}
	a.owner.answered(resp, err)
}
