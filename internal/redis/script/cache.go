package script

import (
	"container/list"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/internal/redis/script/compiler"
)

// CacheMemoryDivisor is the number by which a node's memory is divided to get the size of its Cache.
const CacheMemoryDivisor = 64

// CacheBytes is the size of a Cache that is not part of a node.
const CacheBytes = 64 << 20

// Cache is an LRU cache of compiled scripts, keyed by the SHA1 of their source. Scripts from SCRIPT LOAD are evicted
// last, because applications may rely on them. It is safe for concurrent use.
type Cache struct {
	// port is nil until SetPort has been called.
	port atomic.Pointer[Port]

	// mu guards the fields below.
	mu      sync.Mutex
	scripts map[string]*cacheEntry
	// evalList and loadList are lists of *Script, most recently used first. Get adds to evalList, and Load adds to
	// loadList.
	evalList list.List
	loadList list.List
	bytes    int
	bytesMax int
}

// cacheEntry locates a script in one of the LRU lists.
type cacheEntry struct {
	lru     *list.List
	element *list.Element
}

// overheadBytes estimates the memory of a cached script, excluding its source and code.
const overheadBytes = 512

func (s *Script) cacheBytes() int { return s.bytes + overheadBytes }

// NewCache returns a cache that takes about bytesMax of memory.
func NewCache(bytesMax int) *Cache {
	return &Cache{scripts: make(map[string]*cacheEntry), bytesMax: bytesMax}
}

// CacheSize returns the number of cached scripts, and the memory that they take.
func CacheSize(c *Cache) (scripts, bytes int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.scripts), c.bytes
}

// Reserve gets the memory for compiling a script, or returns the text of an error reply. The memory is free again when
// the call that has asked for it returns. A nil Reserve always succeeds.
type Reserve func(bytes int) (fault string)

// Get returns the script for a source, compiling it if it is not cached. If that fails, fault is the text of the error
// reply.
func (c *Cache) Get(source []byte, reserve Reserve) (s *Script, fault string) {
	return c.get(source, reserve, &c.evalList)
}

// Load is like Get, for SCRIPT LOAD. It makes the script less likely to be evicted.
func (c *Cache) Load(source []byte, reserve Reserve) (s *Script, fault string) {
	return c.get(source, reserve, &c.loadList)
}

func (c *Cache) get(source []byte, reserve Reserve, lru *list.List) (s *Script, fault string) {
	s = c.Find(SHA1(source))
	if s == nil {
		s, fault = compileWithin(string(source[:min(len(source), sourceBytesMax+1)]), reserve)
	}
	if fault == "" {
		c.add(s, lru)
	}
	return s, fault
}

func compileWithin(source string, reserve Reserve) (s *Script, fault string) {
	if reserve != nil && len(source) <= sourceBytesMax {
		if fault := reserve(compiler.WorkBytes(source)); fault != "" {
			return nil, fault
		}
	}
	return Compile(source)
}

// Find returns the script with the given hexadecimal SHA1, or nil if it is not cached.
func (c *Cache) Find(sha string) *Script {
	c.mu.Lock()
	defer c.mu.Unlock()
	entry := c.scripts[strings.ToLower(sha)]
	if entry == nil {
		return nil
	}
	entry.lru.MoveToFront(entry.element)
	return entry.element.Value.(*Script)
}

// Flush forgets all scripts.
func (c *Cache) Flush() {
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.scripts)
	c.evalList.Init()
	c.loadList.Init()
	c.bytes = 0
}

// add adds a script to a list, and evicts others if the cache is full. It never moves a script out of c.loadList.
func (c *Cache) add(s *Script, lru *list.List) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if entry := c.scripts[s.SHA]; entry != nil {
		if entry.lru == lru || entry.lru == &c.loadList {
			return
		}
		c.remove(entry)
	}
	c.scripts[s.SHA] = &cacheEntry{lru, lru.PushFront(s)}
	c.bytes += s.cacheBytes()
	c.evict(s)
}

// Resize changes the memory of the cache.
func (c *Cache) Resize(bytesMax int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.bytesMax = bytesMax
	c.evict(nil)
}

// evict removes scripts until the rest fits. It spares the newest script, which may be nil.
func (c *Cache) evict(newest *Script) {
	for c.bytes > c.bytesMax && len(c.scripts) > 1 {
		oldest := c.evalList.Back()
		if oldest == nil || oldest.Value == newest {
			oldest = c.loadList.Back()
		}
		c.remove(c.scripts[oldest.Value.(*Script).SHA])
	}
}

func (c *Cache) remove(entry *cacheEntry) {
	s := entry.lru.Remove(entry.element).(*Script)
	delete(c.scripts, s.SHA)
	c.bytes -= s.cacheBytes()
}
