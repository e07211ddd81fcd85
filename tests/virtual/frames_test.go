package virtual

import (
	"fmt"
	"testing"
	"time"
)

// TestPipelinesKeepTheirOrder: the pipelines of several connections share frames, while transactions lock their keys
// and so have single commands refused. Each command must take effect once, and after those before it.
func TestPipelinesKeepTheirOrder(t *testing.T) {
	throughFaults(t, "pipelined", func(s *scene) {
		s.plan(time.Second)
		for i := range 2 * nodes {
			p := &pipeliner{scene: s, conn: s.dial(i % nodes)}
			p.keys = []string{fmt.Sprintf("{%s}%d", s.key, i), fmt.Sprint("a", i), fmt.Sprint("b", i)}
			s.every(4*pace, p.count)
			locker := s.dial((i + 1) % nodes)
			s.every(12*pace, func() { p.lock(locker) })
		}
		s.suffer()
		s.finish()
	})
}

// pipeliner is a connection that counts in strings and in lists of its own.
type pipeliner struct {
	*scene
	conn *conn
	keys []string
	n    int  // that all of them have
	lost bool // a command has failed, so that is not known
}

func (p *pipeliner) count() {
	if p.lost {
		return
	}
	var want []any
	for _, key := range p.keys {
		for n := p.n + 1; n <= p.n+2; n++ {
			p.conn.send("INCR", key) // receive shows a failure
			p.conn.send("RPUSH", key+"-list", "x")
			p.conn.send("GET", key)
			p.conn.send("LLEN", key+"-list")
			want = append(want, n, n, fmt.Sprint(n), n)
		}
	}
	p.n += 2
	for i, one := range want {
		if p.lost = p.conn.nc == nil; p.lost {
			return
		}
		got, err := p.conn.receive(readTimeout)
		if p.lost = !p.served(p.conn, err); p.lost {
			return
		}
		if got != one {
			p.t.Errorf("command %d of a pipeline at %v got %v, want %v, %s", i, p.conn, got, one, p.when(time.Now()))
		}
	}
}

// lock runs a transaction on the keys that changes none of them.
func (p *pipeliner) lock(c *conn) {
	c.do("MULTI")
	for _, key := range p.keys {
		c.do("PERSIST", key)
		c.do("PERSIST", key+"-list")
	}
	c.do("EXEC") // it only has to disturb
}
