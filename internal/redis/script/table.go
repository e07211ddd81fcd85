package script

import (
	"strings"

	lua "github.com/yuin/gopher-lua"
)

func (in *interpreter) openTable() { in.open("table", tableLibrary) }

var tableLibrary = library{
	"concat": tableConcat, "foreach": tableForeach, "foreachi": tableForeachI, "getn": tableGetN, "insert": tableInsert,
	"maxn": tableMaxN, "remove": tableRemove, "setn": tableSetN, "sort": tableSort,
}

// trimmedLength returns the length of a table's array part. It trims trailing nils, so that later calls need not skip
// them.
func trimmedLength(t *lua.LTable) int {
	array := field[[]lua.LValue](t, tableArrayOffset)
	n := len(*array)
	for n > 0 && (*array)[n-1] == lua.LNil {
		n--
	}
	*array = (*array)[:n]
	return n
}

func tableGetN(c call) int { return c.resultInt(trimmedLength(c.table(1))) }

func tableSetN(c call) int {
	c.fail("'setn' is obsolete")
	return 0
}

func tableMaxN(c call) int {
	t := c.table(1)
	maxIndex := lua.LNumber(trimmedLength(t))
	c.chargeSteps(len(keysOf(t)))
	for _, key := range keysOf(t) {
		if n, ok := key.(lua.LNumber); ok && n > maxIndex && t.RawGet(n) != lua.LNil {
			maxIndex = n
		}
	}
	return c.results(maxIndex)
}

func tableConcat(c call) int {
	t := c.table(1)
	separator := ""
	if c.Get(2) != lua.LNil {
		separator = c.text(2)
	}
	from := c.optionalInteger(3, 1)
	to := c.optionalInteger(4, trimmedLength(t))
	var b strings.Builder
	for i := from; i <= to; i++ {
		v := t.RawGet(lua.LNumber(i))
		if !isText(v) {
			c.fail("invalid value (" + v.Type().String() + ") at index " + formatNumber(float64(i)) + " in table for 'concat'")
		}
		b.WriteString(textOf(v))
		if i < to {
			b.WriteString(separator)
		}
		c.checkLength(b.Len())
		c.chargeSteps(1)
	}
	return c.resultString(b.String())
}

func tableInsert(c call) int {
	t := c.table(1)
	c.writableTable(1)
	end := trimmedLength(t) + 1
	switch c.GetTop() {
	case 2:
		c.put(t, lua.LNumber(end), c.Get(2))
	case 3:
		position := c.integer(2)
		if position >= end || position < 1 {
			c.put(t, lua.LNumber(position), c.Get(3))
			return 0
		}
		c.put(t, lua.LNumber(end), t.RawGetInt(end-1))
		c.chargeSteps((end - position) / 16)
		array := arrayOf(t)
		copy(array[position:end-1], array[position-1:])
		array[position-1] = c.Get(3)
	default:
		c.fail("wrong number of arguments to 'insert'")
	}
	return 0
}

func tableRemove(c call) int {
	t := c.table(1)
	end := trimmedLength(t)
	position := c.optionalInteger(2, end)
	if position < 1 || position > end {
		return 0
	}
	c.writableTable(1)
	c.chargeSteps((end - position) / 16)
	return c.results(t.Remove(position))
}

func tableForeach(c call) int {
	t := c.table(1)
	visit := c.function(2)
	for key, value := nextEntry(t, lua.LNil); key != lua.LNil; key, value = nextEntry(t, key) {
		if c.visit(visit, key, value) {
			return 1
		}
	}
	return 0
}

func tableForeachI(c call) int {
	t := c.table(1)
	visit := c.function(2)
	for i := 1; i <= trimmedLength(t); i++ {
		if c.visit(visit, lua.LNumber(i), t.RawGetInt(i)) {
			return 1
		}
	}
	return 0
}

// visit calls f(key, value). If the result is not nil, it leaves it on the stack and returns true.
func (c call) visit(f *lua.LFunction, key, value lua.LValue) bool {
	c.Push(f)
	c.Push(key)
	c.Push(value)
	c.Call(2, 1)
	if c.Get(-1) != lua.LNil {
		return true
	}
	c.Pop(1)
	return false
}

func tableSort(c call) int {
	t := c.table(1)
	n := trimmedLength(t)
	s := sorter{call: c, items: make([]lua.LValue, n)}
	if c.Get(2) != lua.LNil {
		s.lessFunction = c.function(2)
	}
	if n < 2 {
		return 0
	}
	c.writableTable(1)
	c.chargeBytes(16 * n)
	copy(s.items, arrayOf(t))
	s.sort(0, n-1)
	for i, v := range s.items {
		t.RawSetInt(i+1, v)
	}
	return 0
}

// sorter uses the sort algorithm of Lua 5.1, so that equal elements end up in the same order as in Redis.
type sorter struct {
	call
	items        []lua.LValue
	lessFunction *lua.LFunction
}

func (s *sorter) less(a, b lua.LValue) bool {
	s.chargeSteps(1)
	if s.lessFunction == nil {
		return s.operators().compare(lua.OP_LT, a, b)
	}
	s.Push(s.lessFunction)
	s.Push(a)
	s.Push(b)
	s.Call(2, 1)
	less := lua.LVAsBool(s.Get(-1))
	s.Pop(1)
	return less
}

// swapIfLess swaps items i and j if item j is less than item i.
func (s *sorter) swapIfLess(i, j int) {
	if s.less(s.items[j], s.items[i]) {
		s.items[i], s.items[j] = s.items[j], s.items[i]
	}
}

// sort sorts the items in the index range [low, high].
func (s *sorter) sort(low, high int) {
	for low < high {
		s.swapIfLess(low, high)
		if high-low == 1 {
			return
		}
		// Pick the same middle item as Lua, whose indexes start at 1.
		middle := (low+high+2)/2 - 1
		if s.less(s.items[middle], s.items[low]) {
			s.items[middle], s.items[low] = s.items[low], s.items[middle]
		} else {
			s.swapIfLess(middle, high)
		}
		if high-low == 2 {
			return
		}
		pivot := s.partition(low, high, middle)
		// Recurse into the smaller part, to bound the stack depth.
		if pivot-low < high-pivot {
			s.sort(low, pivot-1)
			low = pivot + 1
		} else {
			s.sort(pivot+1, high)
			high = pivot - 1
		}
	}
}

// partition partitions the items around the pivot items[middle], and returns the pivot's new index.
func (s *sorter) partition(low, high, middle int) int {
	pivot := s.items[middle]
	s.items[middle], s.items[high-1] = s.items[high-1], pivot
	i, j := low, high-1
	for {
		for i++; s.less(s.items[i], pivot); i++ {
			if i >= high {
				s.fail("invalid order function for sorting")
			}
		}
		for j--; s.less(pivot, s.items[j]); j-- {
			if j <= low {
				s.fail("invalid order function for sorting")
			}
		}
		if j < i {
			s.items[high-1], s.items[i] = s.items[i], s.items[high-1]
			return i
		}
		s.items[i], s.items[j] = s.items[j], s.items[i]
	}
}
