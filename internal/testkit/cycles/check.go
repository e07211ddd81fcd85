package cycles

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// Check looks for an order of the transactions that explains all results. Among transactions with the same Client, one
// that ended before another began must come first. Check returns an anomaly if the results prove that no such order
// exists, and otherwise nil.
func Check(txns []Txn) *Anomaly {
	c := checker{txns: txns, objectIndexes: make(map[string]int32), graph: make(graph, len(txns))}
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
		return c.anomaly(c.graph.cheapestCycle(component))
	}
	return nil
}

type checker struct {
	txns    []Txn
	objects []*object
	// objectIndexes maps each key to its index in objects.
	objectIndexes map[string]int32
	graph         graph
	// tookEffect marks the transactions that are known to have taken effect.
	tookEffect []bool
}

// object is a key with all operations on it.
type object struct {
	key       string
	index     int32
	appends   []opRef
	listReads []opRef
	writes    []opRef
	reads     []opRef
	// longestRead is the longest list that was read.
	longestRead string
	// writers and starts hold the appending transaction and the offset of each element of longestRead.
	writers []int32
	starts  []int64
}

// opRef identifies an operation by its transaction and its index there.
type opRef struct {
	txn int32
	op  int32
}

func (c *checker) op(ref opRef) *Op { return &c.txns[ref.txn].Ops[ref.op] }

// gather groups the operations by key.
func (c *checker) gather() {
	c.tookEffect = make([]bool, len(c.txns))
	for i := range c.txns {
		t := &c.txns[i]
		c.tookEffect[i] = t.Outcome == Committed
		for j := range t.Ops {
			o, ref := c.object(t.Ops[j].Key), opRef{int32(i), int32(j)}
			switch t.Ops[j].Kind {
			case Append:
				o.appends = append(o.appends, ref)
			case Write:
				o.writes = append(o.writes, ref)
			case ReadList:
				if c.tookEffect[i] {
					o.listReads = append(o.listReads, ref)
				}
			case Read:
				if c.tookEffect[i] {
					o.reads = append(o.reads, ref)
				}
			}
		}
	}
}

func (c *checker) object(key string) *object {
	n, ok := c.objectIndexes[key]
	if !ok {
		n = int32(len(c.objects))
		c.objectIndexes[key] = n
		c.objects = append(c.objects, &object{key: key, index: n})
	}
	return c.objects[n]
}

func (c *checker) newAnomaly(name, reason string, txns ...int32) *Anomaly {
	a := &Anomaly{Name: name, Reasons: []string{reason}}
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
	for i, ref := range o.listReads[min(1, len(o.listReads)):] {
		if shorter := o.listReads[i]; !strings.HasPrefix(c.op(ref).Value, c.op(shorter).Value) {
			return c.newAnomaly("order", fmt.Sprintf("the elements of %s have no common order", o.key), shorter.txn, ref.txn)
		}
	}
	// byElement maps each element to the operation that appended it.
	byElement := make(map[string]opRef, len(o.appends))
	// isLastAppend marks the final append of each transaction.
	isLastAppend := make(map[opRef]bool)
	for i, ref := range o.appends {
		byElement[c.op(ref).Value] = ref
		isLastAppend[ref] = i+1 == len(o.appends) || o.appends[i+1].txn != ref.txn
	}
	if a := c.checkElements(o, byElement); a != nil {
		return a
	}
	for _, ref := range o.listReads {
		if a := c.checkListRead(o, ref, byElement, isLastAppend); a != nil {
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
	o.longestRead = c.op(reader).Value
	seen := make(map[string]bool, len(byElement))
	for offset := 0; offset < len(o.longestRead); {
		end := strings.IndexByte(o.longestRead[offset:], ',') + offset + 1
		if end == offset {
			end = len(o.longestRead)
		}
		element := o.longestRead[offset:end]
		ref, ok := byElement[element]
		switch {
		case !ok:
			return c.newAnomaly("unwritten", fmt.Sprintf("nobody appended %s to %s", element, o.key), reader.txn)
		case seen[element]:
			return c.newAnomaly("repeated", fmt.Sprintf("%s is in %s twice", element, o.key), ref.txn, reader.txn)
		case c.txns[ref.txn].Outcome == Aborted:
			return c.newAnomaly("G1a", fmt.Sprintf("%s is in %s, but its transaction was aborted", element, o.key), ref.txn, reader.txn)
		}
		seen[element] = true
		c.tookEffect[ref.txn] = true
		if n := len(o.writers); n > 0 {
			c.graph.add(o.writers[n-1], edge{ref.txn, reasonOverwrites, o.index, int64(offset)})
		}
		o.writers = append(o.writers, ref.txn)
		o.starts = append(o.starts, int64(offset))
		offset = end
	}
	return nil
}

// checkListRead checks one read of a list, and adds its dependencies to the graph.
func (c *checker) checkListRead(o *object, ref opRef, byElement map[string]opRef, isLastAppend map[opRef]bool) *Anomaly {
	value := c.op(ref).Value
	elementCount, endsAtElement := slices.BinarySearch(o.starts, int64(len(value)))
	if !endsAtElement && len(value) != len(o.longestRead) {
		return c.newAnomaly("unwritten", fmt.Sprintf("the last element of %s is not complete", o.key), ref.txn)
	}
	ownAppends := ""
	for _, op := range c.txns[ref.txn].Ops[:ref.op] {
		if op.Kind == Append && op.Key == o.key {
			ownAppends += op.Value
		}
	}
	if !strings.HasSuffix(value, ownAppends) {
		return c.newAnomaly("internal", fmt.Sprintf("the transaction appended %s to %s, and then did not read it at the end", ownAppends, o.key), ref.txn)
	}
	if elementCount > 0 {
		writer := o.writers[elementCount-1]
		start := o.starts[elementCount-1]
		if writer != ref.txn && !isLastAppend[byElement[value[start:]]] {
			return c.newAnomaly("G1b", fmt.Sprintf("%s ends with %s, but its transaction appended more", o.key, value[start:]), writer, ref.txn)
		}
		c.graph.add(writer, edge{ref.txn, reasonReads, o.index, start})
	}
	if elementCount < len(o.writers) {
		c.addMissedWrite(ref.txn, edge{o.writers[elementCount], reasonMisses, o.index, o.starts[elementCount]})
	}
	return nil
}

// orderUnreadAppends orders the appends that no read has seen after all other appends.
func (c *checker) orderUnreadAppends(o *object) {
	seen := make(map[int32]bool, len(o.writers))
	for _, t := range o.writers {
		seen[t] = true
	}
	tailNode, end := int32(-1), int64(len(o.longestRead))
	for _, ref := range o.appends {
		if c.txns[ref.txn].Outcome == Committed && !seen[ref.txn] {
			if tailNode < 0 {
				tailNode = c.graph.addNode()
			}
			c.graph.add(tailNode, edge{ref.txn, reasonAuxiliary, o.index, end})
			seen[ref.txn] = true
		}
	}
	if tailNode < 0 {
		return
	}
	if n := len(o.writers); n > 0 {
		c.graph.add(o.writers[n-1], edge{tailNode, reasonOverwrites, o.index, end})
	}
	for _, ref := range slices.Backward(o.listReads) {
		if len(c.op(ref).Value) < len(o.longestRead) {
			break
		}
		// Skip a reader that made one of these appends, or it would come before itself.
		if !slices.ContainsFunc(c.graph[tailNode], func(e edge) bool { return e.to == ref.txn }) {
			c.addMissedWrite(ref.txn, edge{tailNode, reasonMisses, o.index, end})
		}
	}
}

// checkRegister checks the versions of a register, and adds their dependencies to the graph.
func (c *checker) checkRegister(o *object) *Anomaly {
	// versions maps each value that was read to its version.
	versions := make(map[string]uint64)
	for _, ref := range o.reads {
		if op := c.op(ref); op.Value != "" {
			versions[op.Value] = op.Version
		}
	}
	writers := make(map[uint64]opRef)
	for _, ref := range o.writes {
		op, version := c.op(ref), c.op(ref).Version
		if version == 0 && op.Value != "" {
			version = versions[op.Value]
		}
		if version == 0 {
			continue
		}
		if other, ok := writers[version]; ok {
			return c.newAnomaly("order", fmt.Sprintf("two writes of %s have version %d", o.key, version), other.txn, ref.txn)
		}
		if c.txns[ref.txn].Outcome == Aborted {
			return c.newAnomaly("G1a", fmt.Sprintf("%s had version %d, but its transaction was aborted", o.key, version), ref.txn)
		}
		writers[version] = ref
		c.tookEffect[ref.txn] = true
	}
	sortedVersions := make([]uint64, 0, len(writers))
	for v := range writers {
		sortedVersions = append(sortedVersions, v)
	}
	slices.Sort(sortedVersions)
	for i, v := range sortedVersions[min(1, len(sortedVersions)):] {
		c.graph.add(writers[sortedVersions[i]].txn, edge{writers[v].txn, reasonOverwrites, o.index, int64(v)})
	}
	for _, ref := range o.reads {
		if a := c.checkRegisterRead(o, ref, sortedVersions, writers); a != nil {
			return a
		}
	}
	return nil
}

// checkRegisterRead checks one read of a register, and adds its dependencies to the graph.
func (c *checker) checkRegisterRead(o *object, ref opRef, sortedVersions []uint64, writers map[uint64]opRef) *Anomaly {
	version := c.op(ref).Version
	position, ok := slices.BinarySearch(sortedVersions, version)
	if ok {
		writer := writers[version]
		if writtenValue := c.op(writer).Value; writtenValue != "" && c.op(ref).Value != "" && writtenValue != c.op(ref).Value {
			return c.newAnomaly("order", fmt.Sprintf("version %d of %s was written as %s, and read as %s", version, o.key, writtenValue, c.op(ref).Value), writer.txn, ref.txn)
		}
		if writer.txn != ref.txn && position+1 < len(sortedVersions) && writers[sortedVersions[position+1]].txn == writer.txn {
			return c.newAnomaly("G1b", fmt.Sprintf("version %d of %s was read, but its transaction overwrote it", version, o.key), writer.txn, ref.txn)
		}
		c.graph.add(writer.txn, edge{ref.txn, reasonReads, o.index, int64(version)})
		position++
	}
	if position < len(sortedVersions) {
		c.addMissedWrite(ref.txn, edge{writers[sortedVersions[position]].txn, reasonMisses, o.index, int64(sortedVersions[position])})
	}
	return nil
}

// addMissedWrite adds an anti-dependency: the reader did not see another transaction's write.
func (c *checker) addMissedWrite(reader int32, e edge) {
	if !c.txns[reader].MayReadStale {
		c.graph.add(reader, e)
	}
}

// addTimeOrder orders each transaction after all transactions of its client that had ended when it began.
func (c *checker) addTimeOrder() {
	byClient := make(map[int][]int32)
	for i := range c.txns {
		client := c.txns[i].Client
		byClient[client] = append(byClient[client], int32(i))
		if c.tookEffect[i] {
			c.graph.add(int32(i-c.txns[i].Behind), edge{to: int32(i), reason: reasonFollows})
		}
	}
	for _, client := range slices.Sorted(maps.Keys(byClient)) {
		c.addClientTimeOrder(byClient[client])
	}
}

// addClientTimeOrder adds the real-time order for the transactions of one client. It uses a chain of points in time,
// because an edge for each pair would be too many.
func (c *checker) addClientTimeOrder(txns []int32) {
	var committed []int32
	for _, t := range txns {
		if c.txns[t].Outcome == Committed {
			committed = append(committed, t)
		}
	}
	slices.SortStableFunc(committed, func(a, b int32) int { return cmp.Compare(c.txns[a].End, c.txns[b].End) })
	firstTimePoint := int32(len(c.graph))
	for i, t := range committed {
		timePoint := c.graph.addNode()
		c.graph.add(t, edge{to: timePoint, reason: reasonFollows})
		if i > 0 {
			c.graph.add(timePoint-1, edge{to: timePoint})
		}
	}
	for _, t := range txns {
		if !c.tookEffect[t] {
			continue
		}
		begin := c.txns[t].Begin
		endedBefore, _ := slices.BinarySearchFunc(committed, begin, func(t int32, begin time.Duration) int {
			return cmp.Compare(c.txns[t].End, begin)
		})
		if endedBefore > 0 {
			c.graph.add(firstTimePoint+int32(endedBefore)-1, edge{to: t})
		}
	}
}

// anomaly classifies a cycle, and explains each of its steps.
func (c *checker) anomaly(cycle []step) *Anomaly {
	// Rotate the cycle so that it begins with a transaction.
	first := slices.IndexFunc(cycle, func(s step) bool { return int(s.from) < len(c.txns) })
	cycle = append(slices.Clone(cycle[first:]), cycle[:first]...)
	a := &Anomaly{}
	var count [len(edgeWeights)]int
	from, firstEdge := cycle[0].from, cycle[0].edge
	for _, s := range cycle {
		count[s.reason]++
		if int(s.from) < len(c.txns) {
			from, firstEdge = s.from, s.edge
			a.Txns = append(a.Txns, &c.txns[from])
		}
		if int(s.to) < len(c.txns) {
			a.Reasons = append(a.Reasons, c.explain(&c.txns[from], &c.txns[s.to], firstEdge))
		}
	}
	switch {
	case count[reasonMisses] > 1:
		a.Name = "G2"
	case count[reasonMisses] == 1:
		a.Name = "G-single"
	case count[reasonReads] > 0:
		a.Name = "G1c"
	default:
		a.Name = "G0"
	}
	if count[reasonFollows] > 0 {
		a.Name += "-realtime"
	}
	return a
}

// explain says why one transaction comes before another.
func (c *checker) explain(first, second *Txn, e edge) string {
	prefix := fmt.Sprintf("%s comes before %s, ", first.Name, second.Name)
	if e.reason == reasonFollows && first.End >= second.Begin {
		return prefix + "because it was sent first in their pipeline"
	}
	if e.reason == reasonFollows {
		return prefix + fmt.Sprintf("because it ended at %v and the other began at %v", first.End, second.Begin)
	}
	o := c.objects[e.key]
	subject := fmt.Sprintf("version %d of %s", e.position, o.key)
	if len(o.appends) > 0 {
		subject = "what the other appended to " + o.key
		if int(e.position) < len(o.longestRead) {
			element, _, _ := strings.Cut(o.longestRead[e.position:], ",")
			subject = fmt.Sprintf("element %s of %s", element, o.key)
		}
	}
	switch e.reason {
	case reasonOverwrites:
		return prefix + "because " + subject + " was written later"
	case reasonReads:
		return prefix + "because the other read " + subject
	}
	return prefix + "because it did not read " + subject
}
