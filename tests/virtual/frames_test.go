package virtual

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"
)

// TestPipelinesKeepTheirOrder sends pipelines from several connections, whose commands the node combines into shared
// requests (frames). Meanwhile transactions lock the keys, so that the groups refuse individual commands. Each command
// must take effect exactly once, and after the commands before it. Half of the connections use a script for some commands.
func TestPipelinesKeepTheirOrder(t *testing.T) {
	forEachFault(t, "pipelined", func(s *scenario) {
		s.scheduleFault(time.Second)
		for i := range 2 * nodes {
			p := &pipeliner{scenario: s, conn: s.dial(i % nodes), usesScripts: i >= nodes}
			p.keys = []string{fmt.Sprintf("{%s}%d", s.key, i), fmt.Sprint("a", i), fmt.Sprint("b", i)}
			s.every(4*callInterval, p.sendPipeline)
			locker := s.dial((i + 1) % nodes)
			s.every(12*callInterval, func() { p.lockKeys(locker) })
		}
		s.runFault()
		s.finish()
	})
}

// pipeliner is a connection that increments its own counters and appends to its own lists.
type pipeliner struct {
	*scenario
	conn *conn
	keys []string
	// usesScripts is true if some commands are calls of one script, which so writes in some calls and only reads in others.
	usesScripts bool
	// counterValue is the value of every counter and the length of every list.
	counterValue int
	// failed is true once a command has failed, which leaves counterValue unknown.
	failed bool
}

func (p *pipeliner) sendPipeline() {
	if p.failed {
		return
	}
	var commands []string
	var want []any
	for _, key := range p.keys {
		for n := p.counterValue + 1; n <= p.counterValue+2; n++ {
			commands = append(commands, "INCR "+key, "RPUSH "+key+"-list x", "GET "+key, "LLEN "+key+"-list")
			want = append(want, n, n, fmt.Sprint(n), n)
		}
	}
	for i, command := range commands {
		if name, args, _ := strings.Cut(command, " "); p.usesScripts && rand.IntN(2) == 0 {
			key, value, _ := strings.Cut(args, " ")
			commands[i] = fmt.Sprintf(`EVAL "return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))" 1 %s %s %s`, key, name, value)
		}
	}
	// In one write, the commands on the tagged keys become a combined request.
	p.conn.send(strings.Join(commands, "\n")) // receive reports any error
	p.counterValue += 2
	for i, wantReply := range want {
		p.failed = p.conn.netConn == nil
		if p.failed {
			return
		}
		got, err := p.conn.receive(readTimeout)
		p.failed = !p.checkServed(p.conn, err)
		if p.failed {
			return
		}
		if got != wantReply {
			p.t.Errorf("command %d of a pipeline at %v got %v, want %v, %s", i, p.conn, got, wantReply, p.formatFaultOffset(time.Now()))
		}
	}
}

// lockKeys runs a transaction that locks the keys without changing them.
func (p *pipeliner) lockKeys(c *conn) {
	c.do("MULTI")
	for _, key := range p.keys {
		c.do("PERSIST", key)
		c.do("PERSIST", key+"-list")
	}
	c.do("EXEC") // the result does not matter
}
