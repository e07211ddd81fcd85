package resp

import (
	"cmp"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Some commands need an answer before they know what to ask next, or ask all shards. They are rare, so the reader
// runs them itself, step by step, after all earlier commands are answered. Their requests also go through the
// connection's lane, because the outcome of an earlier command may be unknown.

// stepTimeMin is the time for a step if the command has used up its time with earlier ones.
const stepTimeMin = 20 * time.Millisecond

// waitForAnswers waits until all earlier commands are answered. It returns false if the connection has been given up.
func (j *job) waitForAnswers() bool {
	return j.c.pipe.waitForAnswers() || j.failed(errGivenUp)
}

const errGivenUp = notApplied + "the connection is being closed"

// runRequests runs requests at the same time. If some fail, the reply is the first error.
func (j *job) runRequests(requests []*flotillav1.Request) ([]*flotillav1.Response, bool) {
	done := make(chan *step, len(requests))
	for i, req := range requests {
		s := &step{pipe: j.c.pipe, i: i, done: done}
		s.attempt = attempt{lane: s.pipe.lane, req: req, owner: s}
		s.attempt.start(max(s.pipe.timeLeft(s.shards()), stepTimeMin))
	}
	responses := make([]*flotillav1.Response, len(requests))
	fault := ""
	for range requests {
		select {
		case s := <-done:
			responses[s.i] = s.resp
			fault = cmp.Or(fault, s.fault)
		case <-j.c.gone:
			return nil, j.failed(errGivenUp)
		}
	}
	if fault != "" {
		return nil, j.failed(fault)
	}
	return responses, true
}

// step is one request of runRequests.
type step struct {
	pipe    *pipe
	attempt attempt
	i       int
	resp    *flotillav1.Response
	fault   string
	done    chan<- *step
}

func (s *step) shards() []shardmap.ShardID {
	return []shardmap.ShardID{shardmap.ShardID(s.attempt.req.Shard)}
}

func (s *step) answered(resp *flotillav1.Response, err error) {
	s.pipe.learn(s.shards(), answerCode(resp, err))
	s.resp, s.fault = resp, faultText(resp, err)
	if s.fault == "" && len(resp.Results) != len(s.attempt.req.Ops) {
		s.fault = errMisfit
	}
	s.done <- s
}
