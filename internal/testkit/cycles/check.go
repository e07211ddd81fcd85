package cycles

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// Check looks for an order of the transactions that explains all results, and in which a transaction that ended
// before another one began comes first. It returns nil if the results rule out no such order, and otherwise the
// anomaly.
func Check(txns []Txn) *Anomaly {
	c := checker{txns: txns, numbers: make(map[string]int32), graph: make(graph, len(txns))}
	c.gather()
	for _, check := range []func(*object) *Anomaly{c.list, c.register} {
		for _, o := range c.objects {
			if a := check(o); a != nil {
				return a
			}
		}
	}
	c.addTimeOrder()
	if component := c.graph.cyclicComponent(); component != nil {
		return c.anomaly(c.graph.cycle(component))
	}
	return nil
}

type checker struct {
	txns    []Txn
	objects []*object
	// numbers maps each key to its index in objects.
	numbers map[string]int32
	graph   graph
	// certain marks the transactions that are known to have taken effect.
	certain []bool
}

// object is a key with all operations on it.
type object struct {
	key     string
	number  int32
	appends []opRef
	lists   []opRef
	writes  []opRef
	reads   []opRef
	// longest is the longest list that was read.
	longest string
	// writers and starts hold the appending transaction and the offset of each element of longest.
	writers []int32
	starts  []int64
}

// opRef identifies an operation by its transaction and its index there.
type opRef struct {
	txn int32
	op  int32
}

func (c *checker) op(u opRef) *Op { return &c.txns[u.txn].Ops[u.op] }

// gather groups the operations by key.
func (c *checker) gather() {
	c.certain = make([]bool, len(c.txns))
	for i := range c.txns {
		t := &c.txns[i]
		c.certain[i] = t.Outcome == Committed
		for j := range t.Ops {
			o, u := c.object(t.Ops[j].Key), opRef{int32(i), int32(j)}
			switch t.Ops[j].Kind {
			case Append:
				o.appends = append(o.appends, u)
			case Write:
				o.writes = append(o.writes, u)
			case ReadList:
				if c.certain[i] {
					o.lists = append(o.lists, u)
				}
			case Read:
				if c.certain[i] {
					o.reads = append(o.reads, u)
				}
			}
		}
	}
}

func (c *checker) object(key string) *object {
	n, ok := c.numbers[key]
	if !ok {
		n = int32(len(c.objects))
		c.numbers[key] = n
		c.objects = append(c.objects, &object{key: key, number: n})
	}
	return c.objects[n]
}

func (c *checker) found(name, why string, txns ...int32) *Anomaly {
	a := &Anomaly{Name: name, Why: []string{why}}
	for _, t := range slices.Compact(txns) {
		a.Txns = append(a.Txns, &c.txns[t])
	}
	return a
}

// list checks the reads of a list, and adds their dependencies to the graph.
func (c *checker) list(o *object) *Anomaly {
	if len(o.appends)+len(o.lists) == 0 {
		return nil
	}
	slices.SortStableFunc(o.lists, func(a, b opRef) int { return cmp.Compare(len(c.op(a).Value), len(c.op(b).Value)) })
	for i, u := range o.lists[min(1, len(o.lists)):] {
		if before := o.lists[i]; !strings.HasPrefix(c.op(u).Value, c.op(before).Value) {
			return c.found("order", fmt.Sprintf("the elements of %s have no common order", o.key), before.txn, u.txn)
		}
	}
	// byElement maps each element to the operation that appended it.
	byElement := make(map[string]opRef, len(o.appends))
	// last marks the final append of each transaction.
	last := make(map[opRef]bool)
	for i, u := range o.appends {
		byElement[c.op(u).Value] = u
		last[u] = i+1 == len(o.appends) || o.appends[i+1].txn != u.txn
	}
	if a := c.elements(o, byElement); a != nil {
		return a
	}
	for _, u := range o.lists {
		if a := c.listRead(o, u, byElement, last); a != nil {
			return a
		}
	}
	c.unread(o)
	return nil
}

// elements finds the transaction that appended each element of the longest list, and orders these transactions.
func (c *checker) elements(o *object, byElement map[string]opRef) *Anomaly {
	if len(o.lists) == 0 {
		return nil
	}
	reader := o.lists[len(o.lists)-1]
	o.longest = c.op(reader).Value
	seen := make(map[string]bool, len(byElement))
	for at := 0; at < len(o.longest); {
		end := strings.IndexByte(o.longest[at:], ',') + at + 1
		if end == at {
			end = len(o.longest)
		}
		element := o.longest[at:end]
		u, ok := byElement[element]
		switch {
		case !ok:
			return c.found("unwritten", fmt.Sprintf("nobody appended %s to %s", element, o.key), reader.txn)
		case seen[element]:
			return c.found("repeated", fmt.Sprintf("%s is in %s twice", element, o.key), u.txn, reader.txn)
		case c.txns[u.txn].Outcome == Aborted:
			return c.found("G1a", fmt.Sprintf("%s is in %s, but its transaction was aborted", element, o.key), u.txn, reader.txn)
		}
		seen[element] = true
		c.certain[u.txn] = true
		if n := len(o.writers); n > 0 {
			c.graph.add(o.writers[n-1], edge{u.txn, overwrites, o.number, int64(at)})
		}
		o.writers = append(o.writers, u.txn)
		o.starts = append(o.starts, int64(at))
		at = end
	}
	return nil
}

// listRead checks one read of a list, and adds its dependencies to the graph.
func (c *checker) listRead(o *object, u opRef, byElement map[string]opRef, last map[opRef]bool) *Anomaly {
	value := c.op(u).Value
	at, whole := slices.BinarySearch(o.starts, int64(len(value)))
	if !whole && len(value) != len(o.longest) {
		return c.found("unwritten", fmt.Sprintf("the last element of %s is not complete", o.key), u.txn)
	}
	own := ""
	for _, op := range c.txns[u.txn].Ops[:u.op] {
		if op.Kind == Append && op.Key == o.key {
			own += op.Value
		}
	}
	if !strings.HasSuffix(value, own) {
		return c.found("internal", fmt.Sprintf("the transaction appended %s to %s, and then did not read it at the end", own, o.key), u.txn)
	}
	if at > 0 {
		writer := o.writers[at-1]
		start := o.starts[at-1]
		if writer != u.txn && !last[byElement[value[start:]]] {
			return c.found("G1b", fmt.Sprintf("%s ends with %s, but its transaction appended more", o.key, value[start:]), writer, u.txn)
		}
		c.graph.add(writer, edge{u.txn, reads, o.number, start})
	}
	if at < len(o.writers) {
		c.missed(u.txn, edge{o.writers[at], misses, o.number, o.starts[at]})
	}
	return nil
}

// unread orders the appends that no read has seen after all others.
func (c *checker) unread(o *object) {
	seen := make(map[int32]bool, len(o.writers))
	for _, t := range o.writers {
		seen[t] = true
	}
	tail, end := int32(-1), int64(len(o.longest))
	for _, u := range o.appends {
		if c.txns[u.txn].Outcome == Committed && !seen[u.txn] {
			if tail < 0 {
				tail = c.graph.node()
			}
			c.graph.add(tail, edge{u.txn, auxiliary, o.number, end})
			seen[u.txn] = true
		}
	}
	if tail < 0 {
		return
	}
	if n := len(o.writers); n > 0 {
		c.graph.add(o.writers[n-1], edge{tail, overwrites, o.number, end})
	}
	for _, u := range slices.Backward(o.lists) {
		if len(c.op(u).Value) < len(o.longest) {
			break
		}
		// Skip a reader that made one of these appends, or it would come before itself.
		if !slices.ContainsFunc(c.graph[tail], func(e edge) bool { return e.to == u.txn }) {
			c.missed(u.txn, edge{tail, misses, o.number, end})
		}
	}
}

// register checks the versions of a register, and adds their dependencies to the graph.
func (c *checker) register(o *object) *Anomaly {
	// versions maps each value that was read to its version.
	versions := make(map[string]uint64)
	for _, u := range o.reads {
		if op := c.op(u); op.Value != "" {
			versions[op.Value] = op.Version
		}
	}
	writers := make(map[uint64]opRef)
	for _, u := range o.writes {
		op, version := c.op(u), c.op(u).Version
		if version == 0 && op.Value != "" {
			version = versions[op.Value]
		}
		if version == 0 {
			continue
		}
		if other, ok := writers[version]; ok {
			return c.found("order", fmt.Sprintf("two writes of %s have version %d", o.key, version), other.txn, u.txn)
		}
		if c.txns[u.txn].Outcome == Aborted {
			return c.found("G1a", fmt.Sprintf("%s had version %d, but its transaction was aborted", o.key, version), u.txn)
		}
		writers[version] = u
		c.certain[u.txn] = true
	}
	order := make([]uint64, 0, len(writers))
	for v := range writers {
		order = append(order, v)
	}
	slices.Sort(order)
	for i, v := range order[min(1, len(order)):] {
		c.graph.add(writers[order[i]].txn, edge{writers[v].txn, overwrites, o.number, int64(v)})
	}
	for _, u := range o.reads {
		if a := c.registerRead(o, u, order, writers); a != nil {
			return a
		}
	}
	return nil
}

// registerRead checks one read of a register, and adds its dependencies to the graph.
func (c *checker) registerRead(o *object, u opRef, order []uint64, writers map[uint64]opRef) *Anomaly {
	version := c.op(u).Version
	at, known := slices.BinarySearch(order, version)
	if known {
		writer := writers[version]
		if wrote := c.op(writer).Value; wrote != "" && c.op(u).Value != "" && wrote != c.op(u).Value {
			return c.found("order", fmt.Sprintf("version %d of %s was written as %s, and read as %s", version, o.key, wrote, c.op(u).Value), writer.txn, u.txn)
		}
		if writer.txn != u.txn && at+1 < len(order) && writers[order[at+1]].txn == writer.txn {
			return c.found("G1b", fmt.Sprintf("version %d of %s was read, but its transaction overwrote it", version, o.key), writer.txn, u.txn)
		}
		c.graph.add(writer.txn, edge{u.txn, reads, o.number, int64(version)})
		at++
	}
	if at < len(order) {
		c.missed(u.txn, edge{writers[order[at]].txn, misses, o.number, int64(order[at])})
	}
	return nil
}

// missed adds an anti-dependency: reader did not see another transaction's write.
func (c *checker) missed(reader int32, e edge) {
	if !c.txns[reader].Early {
		c.graph.add(reader, e)
	}
}

// addTimeOrder orders each transaction after all transactions of its client that had ended when it began.
func (c *checker) addTimeOrder() {
	byClient := make(map[int][]int32)
	for i := range c.txns {
		client := c.txns[i].Client
		byClient[client] = append(byClient[client], int32(i))
	}
	for _, client := range slices.Sorted(maps.Keys(byClient)) {
		c.addClientTimeOrder(byClient[client])
	}
}

// addClientTimeOrder does that for one client. It uses a chain of points in time, because an edge for each pair
// would be too many.
func (c *checker) addClientTimeOrder(txns []int32) {
	var ended []int32
	for _, t := range txns {
		if c.txns[t].Outcome == Committed {
			ended = append(ended, t)
		}
	}
	slices.SortStableFunc(ended, func(a, b int32) int { return cmp.Compare(c.txns[a].End, c.txns[b].End) })
	first := int32(len(c.graph))
	for i, t := range ended {
		moment := c.graph.node()
		c.graph.add(t, edge{to: moment, why: follows})
		if i > 0 {
			c.graph.add(moment-1, edge{to: moment})
		}
	}
	for _, t := range txns {
		if !c.certain[t] {
			continue
		}
		begin := c.txns[t].Begin
		before, _ := slices.BinarySearchFunc(ended, begin, func(t int32, begin time.Duration) int {
			return cmp.Compare(c.txns[t].End, begin)
		})
		if before > 0 {
			c.graph.add(first+int32(before)-1, edge{to: t})
		}
	}
}

// anomaly classifies a cycle, and explains each of its steps.
func (c *checker) anomaly(cycle []step) *Anomaly {
	// Rotate the cycle so that it begins with a transaction.
	at := slices.IndexFunc(cycle, func(s step) bool { return int(s.from) < len(c.txns) })
	cycle = append(slices.Clone(cycle[at:]), cycle[:at]...)
	a := &Anomaly{}
	var count [len(weights)]int
	from, why := cycle[0].from, cycle[0].edge
	for _, s := range cycle {
		count[s.why]++
		if int(s.from) < len(c.txns) {
			from, why = s.from, s.edge
			a.Txns = append(a.Txns, &c.txns[from])
		}
		if int(s.to) < len(c.txns) {
			a.Why = append(a.Why, c.explain(&c.txns[from], &c.txns[s.to], why))
		}
	}
	switch {
	case count[misses] > 1:
		a.Name = "G2"
	case count[misses] == 1:
		a.Name = "G-single"
	case count[reads] > 0:
		a.Name = "G1c"
	default:
		a.Name = "G0"
	}
	if count[follows] > 0 {
		a.Name += "-realtime"
	}
	return a
}

// explain says why one transaction comes before another.
func (c *checker) explain(first, second *Txn, e edge) string {
	before := fmt.Sprintf("%s comes before %s, ", first.Name, second.Name)
	if e.why == follows {
		return before + fmt.Sprintf("because it ended at %v and the other began at %v", first.End, second.Begin)
	}
	o := c.objects[e.key]
	what := fmt.Sprintf("version %d of %s", e.at, o.key)
	if len(o.appends) > 0 {
		what = "what the other appended to " + o.key
		if int(e.at) < len(o.longest) {
			element, _, _ := strings.Cut(o.longest[e.at:], ",")
			what = fmt.Sprintf("element %s of %s", element, o.key)
		}
	}
	switch e.why {
	case overwrites:
		return before + "because " + what + " was written later"
	case reads:
		return before + "because the other read " + what
	}
	return before + "because it did not read " + what
}
