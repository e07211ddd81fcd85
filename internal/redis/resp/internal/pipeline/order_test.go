package pipeline

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func newTestPipeline(timeout time.Duration) *Pipeline {
	return New(Options{
		Timeout: timeout, AsRun: asRun, ReserveLogged: func(int) bool { return true },
		NewRequest: func() *Request { return new(Request) }, GuessValueBytes: func() int { return 1 << 10 },
	})
}

func newGet(key []byte) *flotillav1.Op {
	return &flotillav1.Op{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: key}}}
}

// flush returns the requests that Flush submits.
func flush(p *Pipeline) []*Request {
	var out Output
	p.Flush(&out)
	return out.ToSubmit
}

// succeed answers a request, and returns the requests to submit next.
func succeed(p *Pipeline, r *Request) []*Request {
	a := Answer{Response: &flotillav1.Response{Results: make([]*flotillav1.Result, r.Ops)}}
	for range r.Ops {
		a.Frame = appendOneResult(a.Frame)
	}
	var out Output
	p.HandleAnswer(time.Time{}, r, &a, &out)
	return out.ToSubmit
}

// TestReadsOfLongKeysFitTheirFrames checks that reads start a new frame when one is full, although the size limit of a
// read request is higher than that of a frame.
func TestReadsOfLongKeysFitTheirFrames(t *testing.T) {
	const reads = 200
	p := newTestPipeline(time.Second)
	key := make([]byte, 10<<10)
	for shard := range shardmap.ShardID(reads) {
		p.Add(&Part{Shard: shard, FrameGroup: 1, Op: newGet(key), Bytes: len(key)}, Arrival{})
	}
	framedReads := 0
	for _, r := range flush(p) {
		_, n := frame.Check(r.Message.Frame, reads)
		framedReads += n
	}
	if framedReads != reads {
		t.Errorf("%d of %d reads are in valid frames", framedReads, reads)
	}
}

// appendOneResult appends the response to a command with one operation.
func appendOneResult(buf []byte) []byte { return wire.AppendAnswer(buf, []*flotillav1.Result{{}}) }

// TestAMalformedFrameResponse checks that a response that is too short fails only the commands that it lacks.
func TestAMalformedFrameResponse(t *testing.T) {
	p := newTestPipeline(time.Second)
	for range 2 {
		p.Add(&Part{FrameGroup: 1, Op: newGet([]byte("k"))}, Arrival{})
	}
	var out Output
	p.HandleAnswer(time.Time{}, flush(p)[0], &Answer{Response: new(flotillav1.Response), Frame: appendOneResult(nil)}, &out)
	if len(out.EndedParts) != 2 || out.EndedParts[0].Outcome != Done || out.EndedParts[1].Outcome != Malformed {
		t.Errorf("got %+v, want one part that is done and one that is malformed", out.EndedParts)
	}
}

// TestFramesAllocateNothing checks the hot path: small commands that succeed in a frame.
func TestFramesAllocateNothing(t *testing.T) {
	const commands = 16
	p := newTestPipeline(time.Second)
	op := newGet([]byte("k"))
	answer := Answer{Response: new(flotillav1.Response)}
	for range commands {
		answer.Frame = appendOneResult(answer.Frame)
	}
	var out Output
	allocations := testing.AllocsPerRun(100, func() {
		for shard := range shardmap.ShardID(commands) {
			p.Add(&Part{Shard: shard, FrameGroup: 1, Op: op}, Arrival{})
		}
		p.Flush(&out)
		r := out.ToSubmit[0]
		out.Reset()
		p.HandleAnswer(time.Time{}, r, &answer, &out)
		out.Reset()
	})
	if allocations > 0 || p.Ops() > 0 {
		t.Errorf("got %v allocations per frame and %d operations left, want none", allocations, p.Ops())
	}
}

// addCommands adds one ordered command for each word. Its letter is the kind: g for a get, s for a put, x for a put that returns
// a value, and h for a Run that writes. Its digits are the shards.
func addCommands(p *Pipeline, words string) {
	for word := range strings.FieldsSeq(words) {
		part := Part{Op: newGet([]byte(word)), IsWrite: word[0] != 'g', IsRun: word[0] == 'h', IsOrdered: true, Shard: shardmap.ShardID(word[1] - '0')}
		if part.IsRun {
			part.Op = (&call{write: true, keys: []string{word}}).operations(true /* asRun */)[0]
		} else if part.IsWrite {
			part.Op = &flotillav1.Op{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: []byte(word), Previous: word[0] == 'x'}}}
		}
		for _, digit := range word[2:] {
			part.OtherShards = append(part.OtherShards, shardmap.ShardID(digit-'0'))
		}
		if part.FitsFrame() {
			part.FrameGroup = 1
		}
		p.Add(&part, Arrival{})
	}
}

func TestTheFormsOfRequests(t *testing.T) {
	for commands, want := range map[string]string{
		"s1 s1 s1":          "frame 3",
		"s1 g1 s1 g1":       "frame 4",
		"s1 g1":             "frame 1, frame 1",
		"s1 s1 s2":          "frame 2, frame 1",
		"s1 s2 s1":          "shared 3",
		"s12":               "shared 1",
		"g1 g2 g34":         "operations 3",
		"s1 s2 s3 g1 g2 g3": "shared 3, operations 3",
		"s1 g2 s3 g4 s5 g6": "program 6",
		"s1 s2 h3":          "program 3",
		"x12":               "program 1",
	} {
		p := newTestPipeline(time.Second)
		addCommands(p, commands)
		var forms []string
		for ready := flush(p); len(ready) > 0; ready = succeed(p, ready[0]) {
			form := "operations"
			switch r := ready[0]; {
			case r.IsFrame():
				form = "frame"
			case r.IsRun:
				form = "program"
			case r.Message.Shared:
				form = "shared"
			}
			forms = append(forms, fmt.Sprint(form, " ", ready[0].CommandCount()))
		}
		if got := strings.Join(forms, ", "); got != want {
			t.Errorf("%s travelled as %q, want %q", commands, got, want)
		}
	}
}

func TestAnInvalidCommandIsFoundInFewRequests(t *testing.T) {
	p := newTestPipeline(time.Second)
	addCommands(p, strings.Repeat("s1 s2 s3 ", 200)+"s9 "+strings.Repeat("s1 s2 s3 ", 100))
	requests, failures := 0, 0
	for ready := flush(p); len(ready) > 0; requests++ {
		if !slices.Contains(ready[0].Shards, 9) {
			ready = succeed(p, ready[0])
			continue
		}
		var out Output
		p.HandleAnswer(time.Time{}, ready[0], &Answer{Code: flotillav1.Code_INVALID}, &out)
		ready, failures = out.ToSubmit, failures+len(out.EndedParts)
	}
	if requests > 24 || failures != 1 || p.Ops() > 0 {
		t.Errorf("got %d requests, %d failures and %d operations left, want at most 24, 1 and 0", requests, failures, p.Ops())
	}
}

func TestCommandsOnHotKeysTravelAlone(t *testing.T) {
	p := newTestPipeline(time.Second)
	sizes := func(ready []*Request) (commandCounts []int) {
		for ; len(ready) > 0; ready = succeed(p, ready[0]) {
			commandCounts = append(commandCounts, ready[0].CommandCount())
		}
		return commandCounts
	}
	conflict := func() []*Request {
		var out Output
		changed := &flotillav1.Response{Code: flotillav1.Code_BUSY, Parts: []*flotillav1.TxnAnswer{{Shard: 7}}}
		p.HandleAnswer(time.Time{}, flush(p)[0], &Answer{Code: changed.Code, Response: changed, Inconclusive: true}, &out)
		return out.ToSubmit
	}
	addCommands(p, strings.Repeat("g1 g78 ", hotCutsMax))
	if ready := conflict(); ready[0].Message.Divisible || !slices.Equal(sizes(ready), []int{2 * hotCutsMax}) {
		t.Error("many reads of a hot key do not travel together, and lock it")
	}
	addCommands(p, "g1 g2 g3 g7 g4 g5 g6")
	if got, want := sizes(conflict()), []int{3, 1, 3}; !slices.Equal(got, want) {
		t.Errorf("after a conflict, the requests have %v commands, want %v", got, want)
	}
	addCommands(p, "g1 g2 g3 g7")
	if got, want := sizes(flush(p)), []int{3, 1}; !slices.Equal(got, want) {
		t.Errorf("the requests of the next pipeline have %v commands, want %v", got, want)
	}
}
