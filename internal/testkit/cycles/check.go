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
	for _, check := range []func(*object) *Anomaly{c.checkList, c.checkRegister} {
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
	// tookEffect marks the transactions that are known to have taken effect.
	tookEffect []bool
}

// object is a key with all operations on it.
type object struct {
	key       string
	number    int32
	appends   []opRef
	listReads []opRef
	writes    []opRef
	reads     []opRef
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
	c.tookEffect = make([]bool, len(c.txns))
	for i := range c.txns {
		t := &c.txns[i]
		c.tookEffect[i] = t.Outcome == Committed
		for j := range t.Ops {
			o, u := c.object(t.Ops[j].Key), opRef{int32(i), int32(j)}
			switch t.Ops[j].Kind {
			case Append:
				o.appends = append(o.appends, u)
			case Write:
				o.writes = append(o.writes, u)
			case ReadList:
				if c.tookEffect[i] {
					o.listReads = append(o.listReads, u)
				}
			case Read:
				if c.tookEffect[i] {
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

func (c *checker) newAnomaly(name, reason string, txns ...int32) *Anomaly {
	a := &Anomaly{Name: name, Why: []string{reason}}
	for _, t := range slices.Compact(txns) {
		a.Txns = append(a.Txns, &c.txns[t])
	}
	return a
}

// checkList checks the reads of a list, and adds their dependencies to the graph.
func (c *checker) checkList(o *object) *Anomaly {
	if len(o.appends)+len(o.listReads) == 0 {
		return nil
	}
	slices.SortStableFunc(o.listReads, func(a, b opRef) int { return cmp.Compare(len(c.op(a).Value), len(c.op(b).Value)) })
	for i, u := range o.listReads[min(1, len(o.listReads)):] {
		if before := o.listReads[i]; !strings.HasPrefix(c.op(u).Value, c.op(before).Value) {
			return c.newAnomaly("order", fmt.Sprintf("the elements of %s have no common order", o.key), before.txn, u.txn)
		}
	}
	// byElement maps each element to the operation that appended it.
	byElement := make(map[string]opRef, len(o.appends))
	// isLastAppend marks the final append of each transaction.
	isLastAppend := make(map[opRef]bool)
	for i, u := range o.appends {
		byElement[c.op(u).Value] = u
		isLastAppend[u] = i+1 == len(o.appends) || o.appends[i+1].txn != u.txn
	}
	if a := c.checkElements(o, byElement); a != nil {
		return a
	}
	for _, u := range o.listReads {
		if a := c.checkListRead(o, u, byElement, isLastAppend); a != nil {
			return a
		}
	}
	c.orderUnreadAppends(o)
	return nil
}

// checkElements finds the transaction that appended each element of the longest list, and orders these transactions.
func (c *checker) checkElements(o *object, byElement map[string]opRef) *Anomaly {
	if len(o.listReads) == 0 {
		return nil
	}
	reader := o.listReads[len(o.listReads)-1]
	o.longest = c.op(reader).Value
	seen := make(map[string]bool, len(byElement))
	for offset := 0; offset < len(o.longest); {
		end := strings.IndexByte(o.longest[offset:], ',') + offset + 1
		if end == offset {
			end = len(o.longest)
		}
		element := o.longest[offset:end]
		u, ok := byElement[element]
		switch {
		case !ok:
			return c.newAnomaly("unwritten", fmt.Sprintf("nobody appended %s to %s", element, o.key), reader.txn)
		case seen[element]:
			return c.newAnomaly("repeated", fmt.Sprintf("%s is in %s twice", element, o.key), u.txn, reader.txn)
		case c.txns[u.txn].Outcome == Aborted:
			return c.newAnomaly("G1a", fmt.Sprintf("%s is in %s, but its transaction was aborted", element, o.key), u.txn, reader.txn)
		}
		seen[element] = true
		c.tookEffect[u.txn] = true
		if n := len(o.writers); n > 0 {
			c.graph.add(o.writers[n-1], edge{u.txn, overwrites, o.number, int64(offset)})
		}
		o.writers = append(o.writers, u.txn)
		o.starts = append(o.starts, int64(offset))
		offset = end
	}
	return nil
}

// checkListRead checks one read of a list, and adds its dependencies to the graph.
func (c *checker) checkListRead(o *object, u opRef, byElement map[string]opRef, isLastAppend map[opRef]bool) *Anomaly {
	value := c.op(u).Value
	elementCount, endsAtElement := slices.BinarySearch(o.starts, int64(len(value)))
	if !endsAtElement && len(value) != len(o.longest) {
		return c.newAnomaly("unwritten", fmt.Sprintf("the last element of %s is not complete", o.key), u.txn)
	}
	ownAppends := ""
	for _, op := range c.txns[u.txn].Ops[:u.op] {
		if op.Kind == Append && op.Key == o.key {
			ownAppends += op.Value
		}
	}
	if !strings.HasSuffix(value, ownAppends) {
		return c.newAnomaly("internal", fmt.Sprintf("the transaction appended %s to %s, and then did not read it at the end", ownAppends, o.key), u.txn)
	}
	if elementCount > 0 {
		writer := o.writers[elementCount-1]
		start := o.starts[elementCount-1]
		if writer != u.txn && !isLastAppend[byElement[value[start:]]] {
			return c.newAnomaly("G1b", fmt.Sprintf("%s ends with %s, but its transaction appended more", o.key, value[start:]), writer, u.txn)
		}
		c.graph.add(writer, edge{u.txn, reads, o.number, start})
	}
	if elementCount < len(o.writers) {
		c.addMissedWrite(u.txn, edge{o.writers[elementCount], misses, o.number, o.starts[elementCount]})
	}
	return nil
}

// orderUnreadAppends orders the appends that no read has seen after all other appends.
func (c *checker) orderUnreadAppends(o *object) {
	seen := make(map[int32]bool, len(o.writers))
	for _, t := range o.writers {
		seen[t] = true
	}
	tail, end := int32(-1), int64(len(o.longest))
	for _, u := range o.appends {
		if c.txns[u.txn].Outcome == Committed && !seen[u.txn] {
			if tail < 0 {
				tail = c.graph.addNode()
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
	for _, u := range slices.Backward(o.listReads) {
		if len(c.op(u).Value) < len(o.longest) {
			break
		}
		// Skip a reader that made one of these appends, or it would come before itself.
		if !slices.ContainsFunc(c.graph[tail], func(e edge) bool { return e.to == u.txn }) {
			c.addMissedWrite(u.txn, edge{tail, misses, o.number, end})
		}
	}
}

// checkRegister checks the versions of a register, and adds their dependencies to the graph.
func (c *checker) checkRegister(o *object) *Anomaly {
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
			return c.newAnomaly("order", fmt.Sprintf("two writes of %s have version %d", o.key, version), other.txn, u.txn)
		}
		if c.txns[u.txn].Outcome == Aborted {
			return c.newAnomaly("G1a", fmt.Sprintf("%s had version %d, but its transaction was aborted", o.key, version), u.txn)
		}
		writers[version] = u
		c.tookEffect[u.txn] = true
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
		if a := c.checkRegisterRead(o, u, order, writers); a != nil {
			return a
		}
	}
	return nil
}

// checkRegisterRead checks one read of a register, and adds its dependencies to the graph.
func (c *checker) checkRegisterRead(o *object, u opRef, order []uint64, writers map[uint64]opRef) *Anomaly {
	version := c.op(u).Version
	position, ok := slices.BinarySearch(order, version)
	if ok {
		writer := writers[version]
		if writtenValue := c.op(writer).Value; writtenValue != "" && c.op(u).Value != "" && writtenValue != c.op(u).Value {
			return c.newAnomaly("order", fmt.Sprintf("version %d of %s was written as %s, and read as %s", version, o.key, writtenValue, c.op(u).Value), writer.txn, u.txn)
		}
		if writer.txn != u.txn && position+1 < len(order) && writers[order[position+1]].txn == writer.txn {
			return c.newAnomaly("G1b", fmt.Sprintf("version %d of %s was read, but its transaction overwrote it", version, o.key), writer.txn, u.txn)
		}
		c.graph.add(writer.txn, edge{u.txn, reads, o.number, int64(version)})
		position++
	}
	if position < len(order) {
		c.addMissedWrite(u.txn, edge{writers[order[position]].txn, misses, o.number, int64(order[position])})
	}
	return nil
}

// addMissedWrite adds an anti-dependency: the reader did not see another transaction's write.
func (c *checker) addMissedWrite(reader int32, e edge) {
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

// addClientTimeOrder adds the real-time order for the transactions of one client. It uses a chain of points in time,
// because an edge for each pair would be too many.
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
		timePoint := c.graph.addNode()
		c.graph.add(t, edge{to: timePoint, why: follows})
		if i > 0 {
			c.graph.add(timePoint-1, edge{to: timePoint})
		}
	}
	for _, t := range txns {
		if !c.tookEffect[t] {
			continue
		}
		begin := c.txns[t].Begin
		endedBefore, _ := slices.BinarySearchFunc(ended, begin, func(t int32, begin time.Duration) int {
			return cmp.Compare(c.txns[t].End, begin)
		})
		if endedBefore > 0 {
			c.graph.add(first+int32(endedBefore)-1, edge{to: t})
		}
	}
}

// anomaly classifies a cycle, and explains each of its steps.
func (c *checker) anomaly(cycle []step) *Anomaly {
	// Rotate the cycle so that it begins with a transaction.
	first := slices.IndexFunc(cycle, func(s step) bool { return int(s.from) < len(c.txns) })
	cycle = append(slices.Clone(cycle[first:]), cycle[:first]...)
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
	prefix := fmt.Sprintf("%s comes before %s, ", first.Name, second.Name)
	if e.why == follows {
		return prefix + fmt.Sprintf("because it ended at %v and the other began at %v", first.End, second.Begin)
	}
	o := c.objects[e.key]
	subject := fmt.Sprintf("version %d of %s", e.position, o.key)
	if len(o.appends) > 0 {
		subject = "what the other appended to " + o.key
		if int(e.position) < len(o.longest) {
			element, _, _ := strings.Cut(o.longest[e.position:], ",")
			subject = fmt.Sprintf("element %s of %s", element, o.key)
		}
	}
	switch e.why {
	case overwrites:
		return prefix + "because " + subject + " was written later"
	case reads:
		return prefix + "because the other read " + subject
	}
	return prefix + "because it did not read " + subject
}
