package commands

import (
	"fmt"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// hyperLogLogDebugFamily returns the commands that Redis provides for testing HyperLogLogs.
func hyperLogLogDebugFamily() family {
	return family{
		"pfdebug":    runPFDebug,
		"pfselftest": runPFSelfTest,
	}
}

func runPFDebug(c *Call) {
	h := c.hyperLogLog(2)
	if h == nil {
		c.fail("ERR The specified key does not exist")
		return
	}
	isSparse := h[hllEncodingOffset] == hllSparse
	switch {
	case c.argIs(1, "getreg"):
		if c.makeDense(h) {
			registers, _ := h.registers()
			c.answer(registers.toReply())
		}
	case c.argIs(1, "todense"):
		if c.makeDense(h) {
			c.answerBool(isSparse)
		}
	case c.argIs(1, "encoding") && isSparse:
		c.answer(reply.Status("sparse"))
	case c.argIs(1, "encoding"):
		c.answer(reply.Status("dense"))
	case c.argIs(1, "decode") && isSparse:
		c.answer(reply.Text(h.describeRuns()))
	case c.argIs(1, "decode"):
		c.fail("ERR HLL encoding is not sparse")
	default:
		c.fail("ERR Unknown PFDEBUG subcommand '" + string(c.arg(1)) + "'")
	}
}

// makeDense converts h to the dense encoding, and stores it in the key that argument 2 names. It returns false if h is
// damaged.
func (c *Call) makeDense(h hyperLogLog) bool {
	dense, ok := h.toDense()
	if !ok {
		c.fail(errDamagedHLL)
		return false
	}
	if h[hllEncodingOffset] == hllSparse {
		k := c.key(2)
		k.SetBytes(dense, k.Expires())
	}
	return true
}

func (r *hllRegisters) toReply() reply.Reply {
	ranks := make([]reply.Reply, len(r))
	for i, rank := range r {
		ranks[i] = reply.Int(int64(rank))
	}
	return reply.Array(ranks...)
}

// describeRuns describes the runs of the sparse form.
func (h hyperLogLog) describeRuns() string {
	var runs []string
	for offset := hllCountEnd; ; {
		run, ok := h.decodeRun(offset)
		switch {
		case !ok:
			return strings.Join(runs, " ")
		case run.rank > 0:
			runs = append(runs, fmt.Sprintf("v:%d,%d", run.rank, run.length))
		case run.bytes == 2:
			runs = append(runs, fmt.Sprintf("Z:%d", run.length))
		default:
			runs = append(runs, fmt.Sprintf("z:%d", run.length))
		}
		offset += run.bytes
	}
}

// runPFSelfTest adds the same elements to a sparse and a dense HyperLogLog. Their registers must be equal, and their
// estimate must be within 5% of the number of elements.
func runPFSelfTest(c *Call) {
	const elements = 10000
	sparse := newHyperLogLog()
	dense, _ := sparse.toDense()
	for i := range elements {
		register, rank := hashElement(fmt.Append(nil, i))
		sparse.raise(register, rank)
		dense.raise(register, rank)
	}
	a, okA := sparse.registers()
	b, okB := dense.registers()
	switch {
	case !okA || !okB || *a != *b:
		c.fail("TESTFAILED dense/sparse disagree")
	case max(a.count()-elements, elements-a.count()) > elements/20:
		c.fail("TESTFAILED Too big error")
	default:
		c.answer(reply.OK())
	}
}
