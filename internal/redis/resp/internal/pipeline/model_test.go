package pipeline

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	modelShards  = 8
	modelKeys    = 12
	modelTimeout = time.Second
)

// TestOrder runs random commands through a pipeline. A simulated cluster answers the requests in random order. It also
// refuses commands in frames, declares requests invalid, lets them time out, and drops responses for lack of memory.
// The test checks the guarantees in the package documentation. Each seed is a subtest, so that -run can replay it.
func TestOrder(t *testing.T) {
	const seeds = 1000
	events := make(map[string]int)
	seedsRun := 0
	for seed := range uint64(seeds) {
		ok := t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			seedsRun++
			newModel(t, seed, events).run()
		})
		if !ok {
			return
		}
	}
	for _, event := range []string{
		"frame", "refusal", "invalid request", "unmet condition", "timeout",
		"no time left", "dropped frame", "dropped response", "retry with memory", "no memory",
		"several shards in order", "several shards in a frame", "reads in a write", "translated part", "message", "skipped message",
		"trial that only reads", "trial that ends early", "trial in a write", "skipped write", "conflict",
	} {
		if seedsRun == seeds && events[event] < seeds/20 {
			t.Errorf("%q occurred only %d times in %d seeds", event, events[event], seeds)
		}
	}
}

// call is a command of the simulated client. It is the Target.Slot of its parts.
type call struct {
	// id is the position in the client's order, starting at 1.
	id                                     int
	keys                                   []string
	write, isOrdered, mayPublish, hasWatch bool
	// isTrial is true for a script that is tried as a read. The field write says what it turns out to do.
	isTrial bool
	// openOps counts the operations that have not ended.
	openOps   int
	isMessage bool
	message   Message
	// mustFail is true for a write or a message that was waiting when an earlier write failed.
	mustFail bool
}

// waitsFor reports whether c must not take effect before an earlier command.
func (c *call) waitsFor(earlier *call) bool {
	if earlier.isMessage {
		return c.mayPublish
	}
	hasShardOf := func(key string) bool {
		return slices.ContainsFunc(c.keys, func(own string) bool { return shardOf(own) == shardOf(key) })
	}
	return c.isOrdered || earlier.isOrdered || slices.ContainsFunc(earlier.keys, hasShardOf)
}

func (c *call) isOrderedWrite() bool { return c.isOrdered && (c.write || c.isTrial) }

// observation records that a read has seen the write with the ID writeID, or no write if writeID is 0.
type observation struct {
	reader, writeID int
	key             string
}

// model is the client, the caller and the cluster of one pipeline.
type model struct {
	t      *testing.T
	random *rand.Rand
	// events counts what has happened in all seeds.
	events map[string]int
	// hasFaults is false in seeds in which every request succeeds.
	hasFaults bool
	// keyCount is low in some seeds, so that many commands wait for the same shards.
	keyCount int
	// orderedPercent is the share of commands with Part.IsOrdered. If it is 0, no command has keys in several shards either.
	orderedPercent int
	now            time.Time
	p              *Pipeline
	out            Output

	commands []*call
	inFlight []submitted
	// writes lists for each key the IDs of the commands that have written it, in the order of their effects.
	writes map[string][]int
	reads  []observation
	// lastTimeout is when any request last timed out.
	lastTimeout time.Time
	// downSince holds when each shard last timed out, unless it has responded since.
	downSince map[shardmap.ShardID]time.Time
}

// submitted is a request in flight, with the number of operations that it had when it was submitted.
type submitted struct {
	request *Request
	ops     int
}

func newModel(t *testing.T, seed uint64, events map[string]int) *model {
	return &model{
		t: t, random: rand.New(rand.NewPCG(seed, 0)), events: events, hasFaults: seed%3 > 0, now: time.Unix(1e9, 0),
		keyCount:       []int{3, 3, 5, modelKeys, modelKeys}[seed%5],
		orderedPercent: []int{0, 0, 10, 100, 100, 100, 100}[seed%7],
		p:              newTestPipeline(modelTimeout),
		writes:         make(map[string][]int), downSince: make(map[shardmap.ShardID]time.Time),
	}
}

func (m *model) oneIn(n int) bool { return m.random.IntN(n) == 0 }

// fault decides whether a fault happens, with a probability of 1/oneIn, and counts it.
func (m *model) fault(name string, oneIn int) bool {
	happens := m.hasFaults && m.oneIn(oneIn)
	if happens {
		m.events[name]++
	}
	return happens
}

func (m *model) countIf(event string, happens bool) {
	if happens {
		m.events[event]++
	}
}

func (m *model) run() {
	addWeight := 1 + m.random.IntN(6)
	for range 200 {
		m.now = m.now.Add(time.Millisecond)
		switch m.random.IntN(4 + addWeight) {
		case 0:
			m.flush()
		case 1, 2:
			m.answerOne()
		case 3:
			m.resumeOne()
			m.sendMessage()
		default:
			m.addCommand()
		}
	}
	m.flush()
	for m.sendMessage() || len(m.inFlight)+m.p.Dropped.Len() > 0 {
		m.answerOne()
		m.resumeOne()
	}
	m.checkEnd()
}

// sendMessage sends a message that is due, and reports whether there was one.
func (m *model) sendMessage() bool {
	for i, c := range m.commands {
		if !c.isMessage || c.openOps == 0 || !m.p.IsDue(c.message) {
			continue
		}
		if slices.ContainsFunc(m.commands[:i], func(earlier *call) bool { return earlier.openOps > 0 }) {
			m.t.Fatalf("message %d is due before all earlier commands have ended", c.id)
		}
		if c.message.IsSkipped() != c.mustFail {
			m.t.Fatalf("message %d follows a failed write: %t, but is skipped: %t", c.id, c.mustFail, c.message.IsSkipped())
		}
		m.countIf("skipped message", c.mustFail)
		m.events["message"]++
		c.openOps = 0
		m.p.EndMessage(c.message, &m.out)
		m.takeOutput()
		return true
	}
	return false
}

// asRun is Options.AsRun for the operations of the model.
func asRun(_ Shape, ops []*flotillav1.Op) *flotillav1.Op {
	c := call{write: ops[0].GetPut() != nil}
	c.id, _ = strconv.Atoi(string(ops[0].GetPut().GetValue()))
	for _, op := range ops {
		c.keys = append(c.keys, string(OnlyKey(op)))
	}
	run := c.operations(true /* asRun */)[0]
	run.GetRun().Quick = c.id%4 != 1
	return run
}

func (m *model) flush() {
	m.p.Flush(&m.out)
	m.takeOutput()
}

func shardOf(key string) shardmap.ShardID { return shardmap.Shard([]byte(key), modelShards) }

func groupOf(shard shardmap.ShardID) raft.GroupID { return raft.GroupID(1 + shard%2) }

// addCommand adds a message or a random command: operations, a Run or a transaction, on one to three keys.
func (m *model) addCommand() {
	if m.oneIn(25) {
		m.commands = append(m.commands, &call{id: len(m.commands) + 1, openOps: 1, isMessage: true, message: m.p.AddMessage(Arrival{ReadAt: m.now, ReceivedAt: m.now})})
		return
	}
	c := &call{id: len(m.commands) + 1, write: m.oneIn(2), isOrdered: m.random.IntN(100) < m.orderedPercent}
	var shards []shardmap.ShardID
	for _, i := range m.random.Perm(m.keyCount)[:max(1, min(m.orderedPercent, m.random.IntN(8)-4))] {
		key := fmt.Sprint("key", i)
		c.keys = append(c.keys, key)
		shards = append(shards, shardOf(key))
	}
	shards = DistinctShards(shards)
	part := Part{Shard: shards[0], OtherShards: shards[1:], IsWrite: c.write, IsOrdered: c.isOrdered, IsRun: m.oneIn(2), Bytes: 1, Target: Target{Slot: c}}
	ops := c.operations(part.IsRun)
	part.Op = ops[0]
	part.MoreOps = ops[1:]
	c.openOps = len(ops)
	c.mayPublish = c.write && part.IsRun && m.oneIn(2)
	part.MayPublish = c.mayPublish
	m.commands = append(m.commands, c)
	if m.oneIn(10) {
		t := &Transaction{IsRun: part.IsRun}
		t.Append(&part)
		if c.hasWatch = m.oneIn(2); c.hasWatch {
			t.Compares = []*flotillav1.Compare{{Key: []byte(c.keys[0])}}
		}
		m.p.AddTransaction(t, shards, Arrival{ReadAt: m.now, ReceivedAt: m.now})
		return
	}
	if c.mayPublish && !m.oneIn(4) {
		part.IsTrial, c.isTrial = true, true
		part.Op.GetRun().IsTrial, part.Op.GetRun().Reads = true, true
		c.write = m.oneIn(2)
	}
	if part.FitsFrame() && !m.oneIn(8) {
		part.FrameGroup = groupOf(part.Shard)
	}
	m.p.Add(&part, Arrival{ReadAt: m.now, ReceivedAt: m.now})
}

// operations returns one operation per key, or a single Run for all keys. A write stores the command's ID.
func (c *call) operations(asRun bool) (ops []*flotillav1.Op) {
	id := []byte(strconv.Itoa(c.id))
	run := &flotillav1.Run{Args: [][]byte{id}, Reads: !c.write, Quick: true}
	for i, key := range c.keys {
		run.Args = append(run.Args, []byte(key))
		run.Keys = append(run.Keys, uint32(i+1))
		if c.write {
			ops = append(ops, &flotillav1.Op{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: []byte(key), Value: id}}})
		} else {
			ops = append(ops, newGet([]byte(key)))
		}
	}
	if asRun {
		return []*flotillav1.Op{{Op: &flotillav1.Op_Run{Run: run}}}
	}
	return ops
}

// takeOutput checks and carries out the output of a step.
func (m *model) takeOutput() {
	for _, end := range m.out.EndedParts {
		m.checkEnded(end)
	}
	ready := slices.Clone(m.out.ToSubmit)
	m.out.Reset()
	for _, r := range ready {
		m.checkTimeout(r)
		m.submit(r)
	}
}

// checkTimeout checks the timeout of a request that has just become ready.
func (m *model) checkTimeout(r *Request) {
	for _, c := range r.commands {
		receivedAt := c.arrival.ReceivedAt
		if !receivedAt.Before(m.lastTimeout) && r.Timeout != modelTimeout && !c.Target.Slot.(*call).mustFail {
			m.t.Fatalf("a command that arrived after the last timeout got %v, want %v", r.Timeout, modelTimeout)
		}
		if timedOutAt, isDown := m.downSince[c.Shard]; isDown && timedOutAt.Sub(receivedAt) >= modelTimeout && r.Timeout > 0 {
			m.t.Fatalf("a command that has waited %v for shard %d got another %v", timedOutAt.Sub(receivedAt), c.Shard, r.Timeout)
		}
	}
}

// submit checks that a request may be in flight now, and records that it is.
func (m *model) submit(r *Request) {
	m.inFlight = append(m.inFlight, submitted{r, r.Ops})
	if r.Timeout == 0 {
		return
	}
	m.countIf("several shards in order", r.isCrossShard && len(r.commands) > 1)
	m.countIf("several shards in a frame", r.framed && len(r.Shards) > 1)
	m.countIf("reads in a write", r.LoggedBytes > 0)
	for i, carried := range r.commands {
		c := carried.Target.Slot.(*call)
		if c.hasWatch != (len(r.Message.Compares) > 0) || c.mustFail {
			m.t.Fatalf("command %+v is in a request with %d conditions", *c, len(r.Message.Compares))
		}
		for _, earlier := range m.commands[:c.id-1] {
			// A frame keeps the order only within a shard.
			isEarlier := func(other *command) bool {
				return other.Target.Slot == earlier && (!r.framed || other.Shard == carried.Shard)
			}
			if earlier.openOps > 0 && c.waitsFor(earlier) && !slices.ContainsFunc(r.commands[:i], isEarlier) && !m.isFailing(earlier) {
				m.t.Fatalf("command %+v was submitted before command %+v had ended", *c, *earlier)
			}
		}
	}
}

// isFailing reports whether a command is in a request without time, and no later one has to fail with it.
func (m *model) isFailing(c *call) bool {
	return !c.isOrdered && slices.ContainsFunc(m.inFlight, func(s submitted) bool {
		return s.request.Timeout == 0 && slices.ContainsFunc(s.request.commands, func(other *command) bool { return other.Target.Slot == c })
	})
}

// noteFailure follows the failure of a request for a reason that may pass.
func (m *model) noteFailure(r *Request) {
	for _, carried := range r.commands {
		failed := carried.Target.Slot.(*call)
		m.countIf("skipped write", failed.mustFail)
		for _, later := range m.commands[failed.id:] {
			later.mustFail = later.mustFail || (failed.isOrderedWrite() && (later.isOrderedWrite() || later.isMessage))
		}
	}
}

// resumeOne retries or fails the first request that waits for memory, if there is one.
func (m *model) resumeOne() {
	if m.p.Dropped.Len() == 0 {
		return
	}
	r := m.p.Dropped.Pop()
	for _, other := range m.p.Dropped.requests {
		if first, later := r.Slot(0).(*call), other.Slot(0).(*call); later.id < first.id {
			m.t.Fatalf("command %d got memory before command %d", first.id, later.id)
		}
	}
	if r.DroppedBytes == 0 || r.IsFrame() {
		m.t.Fatalf("a request that waits for memory needs %d bytes and is a frame: %v; want more than 0 bytes and no frame", r.DroppedBytes, r.IsFrame())
	}
	if m.fault("no memory", 5) {
		m.noteFailure(r)
		m.p.Fail(m.now, r, &m.out)
		m.takeOutput()
		return
	}
	m.events["retry with memory"]++
	m.submit(r)
}

// answerOne answers a random request in flight, if there is one.
func (m *model) answerOne() {
	if len(m.inFlight) == 0 {
		return
	}
	i := m.random.IntN(len(m.inFlight))
	r, ops := m.inFlight[i].request, m.inFlight[i].ops
	m.inFlight = slices.Delete(m.inFlight, i, i+1)
	if r.Ops != ops {
		m.t.Fatalf("a request has grown from %d to %d operations after it was submitted", ops, r.Ops)
	}
	a := m.answer(r)
	if IsRetryTimeout(a.Code) && !a.Inconclusive {
		m.noteFailure(r)
	}
	if r.Timeout > 0 && !a.Inconclusive && !IsRetryTimeout(a.Code) {
		for _, shard := range r.Shards {
			delete(m.downSince, shard)
		}
	}
	m.p.HandleAnswer(m.now, r, &a, &m.out)
	m.takeOutput()
}

// answer runs a request, or chooses a fault for it.
func (m *model) answer(r *Request) Answer {
	switch {
	case r.Timeout == 0:
		m.events["no time left"]++
		return Answer{Code: flotillav1.Code_UNAVAILABLE}
	case m.fault("timeout", 40):
		if m.oneIn(2) {
			// The request has taken effect, but its response is lost.
			m.execute(&r.Message)
		}
		m.now = m.now.Add(r.Timeout)
		m.lastTimeout = m.now
		if !r.isCrossShard {
			for _, shard := range r.Shards {
				m.downSince[shard] = m.now
			}
		}
		return Answer{Code: flotillav1.Code_UNKNOWN}
	case r.Message.Divisible && m.fault("conflict", 3):
		if r.IsWrite {
			return Answer{Code: flotillav1.Code_INVALID, HasConflict: true}
		}
		changed := &flotillav1.Response{Code: flotillav1.Code_BUSY, Parts: []*flotillav1.TxnAnswer{{Shard: uint64(r.Shards[0])}}}
		return Answer{Code: changed.Code, Response: changed, Inconclusive: true}
	case m.fault("invalid request", 8):
		return Answer{Code: flotillav1.Code_INVALID}
	case m.fault("dropped response", 8):
		if r.IsFrame() {
			m.events["dropped frame"]++
		}
		return Answer{Code: flotillav1.Code_BUSY, Inconclusive: true, DroppedBytes: 1 << 20, PieceBytes: 1 << (20 - m.random.IntN(3))}
	case len(r.Message.Compares) > 0 && m.fault("unmet condition", 3):
		return Answer{Response: new(flotillav1.Response)}
	}
	response := m.execute(&r.Message)
	return Answer{Response: response, Frame: response.Frame}
}

// execute runs a message as a group would.
func (m *model) execute(message *flotillav1.Request) *flotillav1.Response {
	response := &flotillav1.Response{Compared: true, Results: m.apply(message.Ops, slices.ContainsFunc(message.Ops, wire.IsWrite))}
	if len(message.Frame) == 0 {
		return response
	}
	m.events["frame"]++
	if _, n := frame.Check(message.Frame, modelShards); n == 0 || len(message.Ops) > 0 || message.Spread {
		m.t.Fatalf("the frame is malformed, or its request has other contents: %v", message)
	}
	var order frame.RefusalTracker
	for _, framed := range frame.Commands(message.Frame) {
		if !order.Allows(framed.Head) || m.fault("refusal", 5) {
			response.Frame = order.Refuse(framed.Head, response.Frame)
			continue
		}
		ops, _ := wire.AppendOps(nil, framed)
		response.Frame = wire.AppendAnswer(response.Frame, m.apply(ops, framed.Kind&frame.Writes != 0))
	}
	return response
}

// apply runs operations. The value of a result lists "key=ID " for each key, with the ID of the key's last writer.
func (m *model) apply(ops []*flotillav1.Op, isWrite bool) (results []*flotillav1.Result) {
	for _, op := range ops {
		writer := op.GetPut().GetValue()
		if run := op.GetRun(); run != nil && !run.Reads {
			writer = run.Args[0]
		}
		if run := op.GetRun(); run != nil {
			id, _ := strconv.Atoi(string(run.Args[0]))
			switch {
			case id == 0 || !m.commands[id-1].isTrial:
			case !m.commands[id-1].write:
				writer = nil
				m.countIf("trial that only reads", !isWrite)
			case isWrite:
				writer = run.Args[0]
				m.countIf("trial in a write", run.IsTrial)
			default:
				m.events["trial that ends early"]++
				results = append(results, &flotillav1.Result{Value: new(reply.TrialEnd()).Append(nil)})
				continue
			}
		}
		result := new(flotillav1.Result)
		for _, name := range Keys(op) {
			key := string(name)
			lastWriteID := 0
			if n := len(m.writes[key]); n > 0 {
				lastWriteID = m.writes[key][n-1]
			}
			if id, err := strconv.Atoi(string(writer)); err == nil {
				if id <= lastWriteID {
					m.t.Fatalf("write %d took effect on %s after write %d", id, key, lastWriteID)
				}
				m.writes[key] = append(m.writes[key], id)
				lastWriteID = id
			}
			result.Value = fmt.Appendf(result.Value, "%s=%d ", key, lastWriteID)
		}
		results = append(results, result)
	}
	return results
}

// checkEnded checks that a part has ended only once, and has received its own results.
func (m *model) checkEnded(end EndedPart) {
	c := end.Target.Slot.(*call)
	c.openOps -= int(end.Ops)
	failedWithoutFault := end.Outcome != Done && !m.hasFaults
	if c.openOps < 0 || end.Outcome == Malformed || failedWithoutFault {
		m.t.Fatalf("command %d ended with outcome %d, and has %d operations left", c.id, end.Outcome, c.openOps)
	}
	m.countIf("translated part", end.RanAsRun)
	if c.isTrial && end.IsRead && slices.Contains(m.writes[c.keys[0]], c.id) {
		m.t.Fatalf("trial %d has written, but has ended as a read", c.id)
	}
	if !c.isTrial && end.IsRead == c.write {
		m.t.Fatalf("command %d writes: %v, but has ended with IsRead %v", c.id, c.write, end.IsRead)
	}
	if end.Outcome == Done && !end.RanAsRun && len(end.Results) != int(end.Ops) {
		m.t.Fatalf("command %d got %d results, want %d", c.id, len(end.Results), end.Ops)
	}
	keys := c.keys
	for _, result := range end.Results {
		for field := range strings.FieldsSeq(string(result.Value)) {
			key, id, _ := strings.Cut(field, "=")
			writeID, _ := strconv.Atoi(id)
			isOtherWrite := c.write && writeID != c.id
			if len(keys) == 0 || key != keys[0] || isOtherWrite {
				m.t.Fatalf("command %d on %v got the result %q", c.id, c.keys, result.Value)
			}
			keys = keys[1:]
			if !c.write {
				m.reads = append(m.reads, observation{reader: c.id, writeID: writeID, key: key})
			}
		}
	}
}

// checkEnd checks that everything has ended, and that each read has seen exactly the writes before it.
func (m *model) checkEnd() {
	for _, c := range m.commands {
		if c.openOps > 0 {
			m.t.Fatalf("command %d on %v has never ended", c.id, c.keys)
		}
	}
	for _, read := range m.reads {
		want := 0
		if i, _ := slices.BinarySearch(m.writes[read.key], read.reader); i > 0 {
			want = m.writes[read.key][i-1]
		}
		if read.writeID != want {
			m.t.Fatalf("read %d of %s saw write %d, want %d", read.reader, read.key, read.writeID, want)
		}
	}
	if p := m.p; p.Ops()+p.StartedCount()+p.orderedCount+len(p.commands) != 0 || slices.Max(append(p.busy, 0)) != 0 {
		m.t.Fatalf("%d operations, %d requests and the busy shards %b are left", p.Ops(), p.StartedCount(), p.busy)
	}
}
