package virtual

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cycles"
)

const (
	hotPipelineKeys  = 3
	coldPipelineKeys = 24
)

// pipelineCall is a command or a MULTI. Its last reply has the values of its reads.
type pipelineCall struct {
	lines []string
	ops   []cycles.Op
}

// pipelineHistory records calls that append to strings and lists, and read them.
type pipelineHistory struct {
	began time.Time

	mu       sync.Mutex
	txns     []cycles.Txn
	elements int
}

func (h *pipelineHistory) newAppend(key string) cycles.Op {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.elements++
	return cycles.Op{Kind: cycles.Append, Key: key, Value: fmt.Sprint(h.elements, ",")}
}

func (h *pipelineHistory) add(txns ...cycles.Txn) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.txns = append(h.txns, txns...)
}

func pipelineKey(prefix string) string {
	return fmt.Sprint(prefix, rand.IntN([]int{hotPipelineKeys, coldPipelineKeys}[rand.IntN(2)]))
}

// The forms of calls. A pipeline uses one range of them, which decides how it travels.
const (
	formAppend = iota
	formMulti
	formGet
	formMGet
	formRange
	formPush
	formScript
	formCount
)

func (h *pipelineHistory) newCall(form int) pipelineCall {
	read := func(key string) cycles.Op { return cycles.Op{Kind: cycles.ReadList, Key: key} }
	one := func(format string, op cycles.Op) pipelineCall {
		return pipelineCall{[]string{strings.TrimSpace(fmt.Sprintf(format, op.Key, op.Value))}, []cycles.Op{op}}
	}
	a, b, list := pipelineKey("string"), pipelineKey("string"), pipelineKey("list")
	switch form {
	case formAppend:
		return one("APPEND %s %s", h.newAppend(a))
	case formMulti:
		first, second := h.newCall(formAppend), h.newCall(formAppend)
		return pipelineCall{[]string{"MULTI", first.lines[0], second.lines[0], "EXEC"}, append(first.ops, second.ops...)}
	case formGet:
		return one("GET %s %s", read(a))
	case formMGet:
		return pipelineCall{[]string{"MGET " + a + " " + b}, []cycles.Op{read(a), read(b)}}
	case formRange:
		return one("LRANGE %s 0 -1 %s", read(list))
	case formPush:
		return one("RPUSH %s %s", h.newAppend(list))
	}
	return one("EVAL return(redis.call([[append]],ARGV[1],ARGV[2])) 0 %s %s", h.newAppend(a))
}

// textOf joins the strings in a reply.
func textOf(reply any) (text string) {
	if list, isList := reply.([]any); isList {
		for _, element := range list {
			text += textOf(element)
		}
		return text
	}
	text, _ = reply.(string)
	return text
}

// send sends calls as one pipeline, and records their outcomes. It returns the number of calls that have succeeded.
func (h *pipelineHistory) send(t *testing.T, c *conn, calls []pipelineCall) (succeeded int) {
	var lines []string
	for _, call := range calls {
		lines = append(lines, call.lines...)
	}
	began := time.Since(h.began)
	// Often the rest of a pipeline arrives while its first commands are under way.
	first := min(len(lines), 1+rand.IntN(2*len(lines)))
	err := c.send(strings.Join(lines[:first], "\n"))
	if err == nil && first < len(lines) {
		time.Sleep(100 * time.Microsecond)
		err = c.send(strings.Join(lines[first:], "\n"))
	}
	txns, lastCommitted := make([]cycles.Txn, len(calls)), -1
	for i, call := range calls {
		var reply any
		var fault refusal
		for range call.lines {
			if err == nil {
				reply, err = c.receive(10 * time.Second)
			}
			if errors.As(err, &fault) {
				err = nil
			}
		}
		txn := cycles.Txn{Name: fmt.Sprint(call.lines), Begin: began, End: time.Since(h.began), Ops: call.ops}
		if lastCommitted >= 0 {
			txn.Behind = i - lastCommitted
		}
		switch {
		case err != nil, strings.HasPrefix(string(fault), "UNKNOWN"):
			txn.Outcome = cycles.Unknown
		case strings.HasPrefix(string(fault), "NOTAPPLIED"):
			txn.Outcome = cycles.Aborted
		case fault != "":
			t.Errorf("%q got %v", call.lines, fault)
		default:
			succeeded, lastCommitted = succeeded+1, i
			if len(call.ops) == 1 {
				reply = []any{reply}
			}
			for j := range call.ops {
				if call.ops[j].Kind == cycles.ReadList {
					call.ops[j].Value = textOf(reply.([]any)[j])
				}
			}
		}
		txns[i] = txn
	}
	h.add(txns...)
	return succeeded
}

func (h *pipelineHistory) sendRandom(t *testing.T, c *conn) (succeeded int) {
	forms := [][2]int{{formAppend, formGet}, {formAppend, formGet}, {formGet, formRange}, {formAppend, formRange}, {formGet, formPush}, {formAppend, formCount}}[rand.IntN(6)]
	calls := make([]pipelineCall, 1+rand.IntN(10))
	for i := range calls {
		calls[i] = h.newCall(forms[0] + rand.IntN(forms[1]-forms[0]))
	}
	return h.send(t, c, calls)
}

// transact reads a string and appends to another one with the Go client.
func (h *pipelineHistory) transact(t *testing.T, kv *client.Client) {
	ops := []cycles.Op{{Kind: cycles.ReadList, Key: pipelineKey("string")}, h.newAppend(pipelineKey("string"))}
	txn := cycles.Txn{Name: "Txn", Begin: time.Since(h.began), Ops: ops}
	result, err := kv.Txn().Then(client.GetOp(ops[0].Key), client.AppendOp(ops[1].Key, []byte(ops[1].Value))).Commit(t.Context())
	switch txn.End = time.Since(h.began); {
	case err == nil:
		ops[0].Value = string(result.Results[0].Item.Value)
	case errors.Is(err, client.ErrUnknownOutcome):
		txn.Outcome = cycles.Unknown
	default:
		txn.Outcome = cycles.Aborted
	}
	h.add(txn)
}

// TestPipelinesAgreeWithOneOrder checks that one order of all commands explains the replies, and agrees with real time and
// with each pipeline.
func TestPipelinesAgreeWithOneOrder(t *testing.T) {
	forEachFault(t, "string0", func(s *scenario) {
		s.SetSetting("balancing", "off")
		s.SetDelay(max(s.delay, 2*time.Millisecond))
		h, kv := &pipelineHistory{began: time.Now()}, s.Client()
		s.scheduleFault(time.Second)
		for i := range 3 * nodes {
			c := s.dial(i % nodes)
			defer c.close()
			s.every(callInterval, func() {
				time.Sleep(rand.N(callInterval / 4))
				h.sendRandom(s.t, c)
			})
		}
		s.every(callInterval, func() { h.transact(s.t, kv) })
		s.runFault()
		time.Sleep(time.Second)
		s.finish()

		var readAll []pipelineCall
		for i := range coldPipelineKeys {
			for _, format := range [][2]string{{"string%d", "GET %s"}, {"list%d", "LRANGE %s 0 -1"}} {
				key := fmt.Sprintf(format[0], i)
				readAll = append(readAll, pipelineCall{[]string{fmt.Sprintf(format[1], key)}, []cycles.Op{{Kind: cycles.ReadList, Key: key}}})
			}
		}
		if n := h.send(s.t, s.dial(0), readAll); n != len(readAll) {
			s.t.Errorf("only %d of the last %d reads have succeeded", n, len(readAll))
		}
		if anomaly := cycles.Check(h.txns); anomaly != nil {
			s.t.Error(anomaly)
		}
		outcomes := make(map[cycles.Outcome]int)
		for _, txn := range h.txns {
			outcomes[txn.Outcome]++
		}
		if s.t.Logf("committed, aborted and unknown: %v", outcomes); outcomes[cycles.Committed] < 60 {
			s.t.Error("too few calls have succeeded")
		}
	})
}
