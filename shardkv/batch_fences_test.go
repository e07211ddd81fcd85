package shardkv

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// invalidRequestError is what the node's client returns for an invalid request.
type invalidRequestError struct{ error }

func (invalidRequestError) Code() flotillav1.Code { return flotillav1.Code_INVALID }
func (invalidRequestError) NoSpace() bool         { return false }
func (invalidRequestError) Quarantined() bool     { return false }

// evalContended runs a script whose first commit meets a conflict. The interceptor of the other groups sees what follows.
func (b *testServer) evalContended(others *otherGroups, keys ...string) {
	intercept, hasConflicted := others.intercept, false
	others.intercept = func(q *flotillav1.Request) (*flotillav1.Response, error) {
		switch {
		case hasConflicted:
			return intercept(q)
		case len(q.Compares) > 0:
			hasConflicted = true
			return new(flotillav1.Response), nil
		}
		return nil, nil
	}
	b.wantCode(b.do(evalRequest("return redis.call('INCR', KEYS[2])", keys...)), flotillav1.Code_OK)
}

func TestWhichBatchesHaveFences(t *testing.T) {
	for name, test := range map[string]struct {
		valueBytes uint64
		refusal    error
		want       string
	}{
		"small values":  {1, nil, "fenced fetch, fenced commit, lift, lift"},
		"large values":  {5 << 20, nil, "fenced fetch, lift, lift, fetch, commit"},
		"invalid fetch": {1, invalidRequestError{errors.New("too large")}, "fenced fetch, lift, lift, fetch, commit"},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				b, others := newCrossGroupServer(t)
				defer others.running.Wait()
				defer b.server.Close()
				var steps []string
				others.intercept = func(q *flotillav1.Request) (*flotillav1.Response, error) {
					step := "fetch"
					if q.Txn != nil {
						step = "lift"
					} else if len(q.Compares) > 0 {
						step = "commit"
					}
					var err error
					if q.Ticket != 0 {
						step, err = "fenced "+step, test.refusal
					}
					steps = append(steps, step)
					if q.ReplyBytes > 0 && q.ReplyBytes < test.valueBytes {
						return &flotillav1.Response{Code: flotillav1.Code_BUSY, NeedBytes: test.valueBytes}, nil
					}
					return nil, err
				}
				b.evalContended(others, keyIn(2))
				if got := strings.Join(steps, ", "); got != test.want {
					t.Errorf("the batch sent %q, want %q", got, test.want)
				}
			})
		})
	}
}

func TestASplitFetchTakesItsFencesInOrder(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b, others := newCrossGroupServer(t)
		defer others.running.Wait()
		defer b.server.Close()
		var groups []raft.GroupID
		var sentAt []time.Time
		others.intercept = func(q *flotillav1.Request) (*flotillav1.Response, error) {
			if q.Ticket != 0 && len(q.Compares) == 0 {
				sentAt = append(sentAt, time.Now())
				for _, op := range q.Ops {
					groups = append(groups, b.server.owner(b.server.shardOf(op.GetGet().Key)))
				}
			}
			return nil, nil
		}
		keys, tags := make([]string, fetchKeysExactMax), []string{keyIn(2), keyIn(0)}
		for i := range keys {
			keys[i] = fmt.Sprintf("%d{%s}", i, tags[i%2])
		}
		b.evalContended(others, keys...)
		if len(sentAt) != 2 || !sentAt[1].After(sentAt[0]) {
			t.Errorf("the fetches were sent at %v, want two, one after the other", sentAt)
		}
		if !slices.IsSorted(groups) {
			t.Error("the keys are not in the order of their groups")
		}
	})
}

func TestLiftsGoToTheFirstShardsAndToEachGroup(t *testing.T) {
	var got, want []uint64
	s := &Server{options: Options{
		Owner: func(shard shardmap.ShardID) raft.GroupID { return raft.GroupID(2 + shard/100) },
		Send:  func(q *flotillav1.Request, _ func(*flotillav1.Response, error)) { got = append(got, q.Shard) },
	}}
	fences := batchFences{ticket: 1}
	for shard := range shardmap.ShardID(300) {
		fences.note(s, shard)
		fences.note(s, shard)
		if shard < ownLiftsMax || shard%100 == 0 {
			want = append(want, uint64(shard))
		}
	}
	fences.lift(s)
	if !slices.Equal(got, want) {
		t.Errorf("lifts went to the shards %v, want %v", got, want)
	}
}
