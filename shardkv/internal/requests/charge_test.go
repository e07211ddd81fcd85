package requests

import (
	"testing"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/ownership"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

func frameOfEmptyCommands(n int) (encoded []byte) {
	for range n {
		encoded = frame.End(frame.Begin(encoded, frame.Head{}), len(encoded))
	}
	return encoded
}

func TestChargesAndExemptions(t *testing.T) {
	write := &v1.Op{Op: &v1.Op_Put{Put: &v1.Put{Key: []byte("k")}}}
	renewal := func(user string, ttlMs int64) *v1.Op {
		id := ownership.NewID([ownership.RandomBytes]byte{}).Complete(1000, user)
		return &v1.Op{Op: &v1.Op_Expire{Expire: &v1.Expire{Key: id.Lease(), TtlMs: ttlMs}}}
	}
	parts, others := []*v1.TxnPart{{Ops: []*v1.Op{write, write}}}, []*v1.TxnNumber{{}}
	probeWithWrite := wire.LeaderProbe(1)
	probeWithWrite.Ops = []*v1.Op{write}
	for name, c := range map[string]struct {
		request   *v1.Request
		commands  int
		exemption Exemption
	}{
		"two writes":              {&v1.Request{Ops: []*v1.Op{write, write}}, 2, NotExempt},
		"a frame":                 {&v1.Request{Frame: frameOfEmptyCommands(100)}, 100, NotExempt},
		"an outcome":              {&v1.Request{Outcome: new(v1.Outcome)}, 1, NotExempt},
		"a probe":                 {&v1.Request{Id: 1}, 0, Free},
		"a probe of a leader":     {wire.LeaderProbe(1), 0, Free},
		"a probe with a write":    {probeWithWrite, 1, NotExempt},
		"a renewal":               {&v1.Request{Ops: []*v1.Op{renewal("batch", 1000)}}, 1, Free},
		"a renewal with a write":  {&v1.Request{Ops: []*v1.Op{renewal("batch", 1000), write}}, 2, NotExempt},
		"a renewal or a write":    {&v1.Request{Ops: []*v1.Op{renewal("batch", 1000)}, Otherwise: []*v1.Op{write}}, 1, NotExempt},
		"another user's renewal":  {&v1.Request{Ops: []*v1.Op{renewal("web", 1000)}}, 1, NotExempt},
		"PREPARE":                 {&v1.Request{Txn: &v1.Txn{Step: v1.Txn_PREPARE, Parts: parts}}, 2, NotExempt},
		"a later PREPARE":         {&v1.Request{Txn: &v1.Txn{Step: v1.Txn_PREPARE, Parts: parts, HoldsLocks: true}}, 2, LaterStep},
		"a keep-alive":            {&v1.Request{Txn: &v1.Txn{Step: v1.Txn_PREPARE, HoldsLocks: true}}, 0, Free},
		"an early keep-alive":     {&v1.Request{Txn: &v1.Txn{Step: v1.Txn_PREPARE}}, 0, NotExempt},
		"a READ of no key":        {&v1.Request{Txn: &v1.Txn{Step: v1.Txn_READ, Parts: []*v1.TxnPart{{Shard: 1}}}}, 0, LaterStep},
		"DECIDE alone":            {&v1.Request{Txn: &v1.Txn{Step: v1.Txn_DECIDE, Parts: parts}}, 2, NotExempt},
		"DECIDE for others":       {&v1.Request{Txn: &v1.Txn{Step: v1.Txn_DECIDE, Parts: parts, Participants: others}}, 2, LaterStep},
		"RESOLVE":                 {&v1.Request{Txn: &v1.Txn{Step: v1.Txn_RESOLVE}}, 0, Free},
		"RESOLVE with writes":     {&v1.Request{Txn: &v1.Txn{Step: v1.Txn_RESOLVE, Parts: parts}}, 2, NotExempt},
		"READ":                    {&v1.Request{Txn: &v1.Txn{Step: v1.Txn_READ, Parts: parts}}, 2, NotExempt},
		"the check of a READ":     {&v1.Request{Txn: &v1.Txn{Step: v1.Txn_READ, Parts: []*v1.TxnPart{{Ops: parts[0].Ops, Check: true}}}}, 0, LaterStep},
		"PREPARE that says check": {&v1.Request{Txn: &v1.Txn{Step: v1.Txn_PREPARE, Parts: []*v1.TxnPart{{Ops: parts[0].Ops, Check: true}}}}, 2, NotExempt},
		"PREPARE of a compare":    {&v1.Request{Txn: &v1.Txn{Step: v1.Txn_PREPARE, Parts: []*v1.TxnPart{{Compares: []*v1.Compare{{}}}}}}, 1, NotExempt},
	} {
		if commands, exemption := Commands(c.request), ExemptionOf("batch", c.request); commands != c.commands || exemption != c.exemption {
			t.Errorf("%s: %d commands with the exemption %d; want %d with %d", name, commands, exemption, c.commands, c.exemption)
		}
	}
}

func TestOnlyCommandsThatRanStayCharged(t *testing.T) {
	q := &v1.Request{Frame: frameOfEmptyCommands(100)}
	if TrimFrame(q, 30); Commands(q) != 30 {
		t.Errorf("a frame that is trimmed to 30 counts %d", Commands(q))
	}
	oneAnswer := frame.EndAnswer(append(frame.BeginAnswer(nil), 0), 0)
	for response, want := range map[*v1.Response]int{
		{}:                         3,
		{Code: v1.Code_INVALID}:    3,
		{Code: v1.Code_UNKNOWN}:    3,
		{Code: v1.Code_NOT_LEADER}: 0,
		{Code: v1.Code_MOVED}:      0,
		{Replayed: true}:           0,
		{Frame: append(oneAnswer, frame.Refusals(2)...)}: 1,
	} {
		if got := CommandsRun(response, 3); got != want {
			t.Errorf("%v uses up %d of 3 commands; want %d", response, got, want)
		}
	}
}
