package pipeline

import (
	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// A trial is a script that may write, and is first sent as a read. It has the position of a write, and waits for what a
// write would wait for. If it replies reply.TrialEnd, it is sent again as a write in the same position. The later commands
// of its request have then run too early. They were reads, so their results are dropped, and they are sent again too.
//
// In a request that writes, the leader runs a trial as a write.
//
// Few programs use EVAL_RO, and a log entry costs several times the CPU of a read. The leader cannot just skip the
// entry of a script that has written nothing: only the log can close the request's sequence number, so a delayed copy
// could still write. The price is that a trial which ends early wastes a read.

// MayWrite reports whether the request is a write or has trials. The caller must not give up such a request more readily
// than a write.
func (r *Request) MayWrite() bool { return r.IsWrite || r.hasTrials }

func (c *command) travelsAsWrite() bool { return c.IsWrite && !c.IsTrial }

// isTrial reports whether a command of r runs as a trial.
func (r *Request) isTrial(c *command) bool { return c.IsTrial && !r.IsWrite }

// isTrialEnd reports whether results say that a command of r has to run as a write.
func (r *Request) isTrialEnd(c *command, results []*flotillav1.Result) bool {
	return r.isTrial(c) && len(results) > 0 && reply.IsTrialEnd(results[0].GetValue())
}

// endTrial turns a trial into a write. It copies the operation, to which the lane may still refer.
func (c *command) endTrial(out *Output) {
	out.EndedTrials = append(out.EndedTrials, c.Target)
	c.IsTrial = false
	c.Op = proto.CloneOf(c.Op)
	c.Op.GetRun().Reads = false
	c.Op.GetRun().IsTrial = false
}
