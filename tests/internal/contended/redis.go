package contended

import (
	"context"
	"errors"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

const (
	clerk, guest = "clerk", "guest"
	password     = "secret"
)

var (
	errNotApplied = errors.New("the command had no effect")
	errUnknown    = errors.New("the command may have had an effect")
)

func serverFor(c *cluster.Cluster, node int, isGuest bool) remote.Server {
	s := remote.Server{Addr: c.RESP(node), Connect: c.Dial, User: clerk, Password: password}
	if isGuest {
		s.User = guest
	}
	return s
}

func (l *Load) addUsers(c *cluster.Cluster) {
	admin, err := remote.Server{Addr: c.RESP(l.options.Nodes[0]), Connect: c.Dial}.Dial(l.t.Context())
	if err != nil {
		l.t.Fatal(err)
	}
	defer admin.Close()
	for _, rules := range []string{clerk + " ~*", guest + " %R~" + recordPrefix + "* %R~" + namePrefix + "*"} {
		args := strings.Fields("ACL SETUSER " + rules + " on +mget +mset >" + password)
		wait.NoError(l.t, func() error {
			_, err := admin.Do(l.t.Context(), args...)
			return err
		})
	}
}

// send sends commands together. If its context ends first, it closes the connection. It returns errNotApplied only if
// nothing was sent.
func (c *caller) send(commands ...[][]byte) (replies []reply.Reply, err error) {
	if c.conn == nil {
		ctx, cancel := context.WithTimeout(context.Background(), usualTimeout)
		defer cancel()
		if c.conn, err = c.server.Dial(ctx); err != nil {
			return nil, errNotApplied
		}
	}
	ctx, _, cancel := c.newContext()
	defer cancel()
	replies, err = c.conn.Pipeline(ctx, commands...)
	if err != nil || ctx.Err() != nil {
		c.disconnect()
	}
	return replies, err
}

func (c *caller) disconnect() {
	if c.conn != nil {
		c.conn.Close()
		c.conn = nil
	}
}

// errorOf returns nil, errNotApplied or errUnknown for the reply to a command that the caller may run.
func (c *caller) errorOf(r reply.Reply) error {
	switch {
	case r.Kind != reply.KindError:
		return nil
	case strings.HasPrefix(r.Text, "NOTAPPLIED"):
		return errNotApplied
	case !strings.HasPrefix(r.Text, "UNKNOWN"):
		c.violation("%s has got the error %q", c.name, r.Text)
	}
	return errUnknown
}

func (c *caller) checkDenied(r reply.Reply) {
	if r.Kind != reply.KindError || !strings.HasPrefix(r.Text, "NOPERM") {
		c.violation("the guest %s has got the reply %+v, want NOPERM", c.name, r)
	}
	c.count(func(n *Counts) { n.Denied++ })
}

func mget(keys []string) [][]byte {
	args := [][]byte{[]byte("MGET")}
	for _, key := range keys {
		args = append(args, []byte(key))
	}
	return args
}

func mset(keys []string, value int64) [][]byte {
	args := [][]byte{[]byte("MSET")}
	for _, key := range keys {
		args = append(args, []byte(key), decimal(value))
	}
	return args
}

func valuesOf(r reply.Reply) (values []string) {
	for _, element := range r.Elems {
		values = append(values, string(element.Data))
	}
	return values
}

// readWithMGET reads keys. A guest also tries to write a value that no history explains.
func (c *caller) readWithMGET() error {
	reads, isPublic := c.chooseReads()
	commands, isGuest := [][][]byte{mget(keysOf(reads))}, c.server.User == guest
	if isGuest {
		commands = append(commands, mset(c.recordKeys(hotRecord), -1))
	}
	replies, err := c.send(commands...)
	if err != nil {
		return err
	}
	if isGuest {
		c.checkDenied(replies[1])
	}
	if isGuest && !isPublic {
		c.checkDenied(replies[0])
	} else if err = c.errorOf(replies[0]); err == nil {
		c.checkReads(reads, valuesOf(replies[0]))
	}
	return err
}

// sendPipeline sends two commands for each of some records. The second must take effect after the first.
func (c *caller) sendPipeline() error {
	var ops []*op
	var commands [][][]byte
	for _, id := range c.chooseRecords(1 + c.random.IntN(2)) {
		for range 2 {
			o, command := c.beginRead(id), mget(c.recordKeys(id))
			if c.random.IntN(2) == 0 {
				o = c.beginWrite(id)
				command = mset(c.recordKeys(id), o.value)
			}
			ops, commands = append(ops, o), append(commands, command)
		}
	}
	replies, err := c.send(commands...)
	errs := make([]error, len(ops))
	for i, o := range ops {
		if errs[i] = err; err == nil {
			errs[i] = c.errorOf(replies[i])
		}
		switch {
		case errs[i] == nil:
			if i%2 == 1 && errs[i-1] == nil {
				o.behind = ops[i-1]
			}
			c.endOp(o, valuesOf(replies[i]))
		case o.isWrite && !errors.Is(errs[i], errNotApplied):
			o.end = never
			c.records.add(o)
		}
	}
	return errors.Join(errs...)
}
