package script

import (
	"container/list"
	"strings"
	"sync"
)

// A node's Cache gets 1/CacheShare of the node's memory.
const CacheShare = 64

// CacheBytes is the size of a Cache that is not part of a node.
const CacheBytes = 64 << 20

// Cache is an LRU cache of compiled scripts, keyed by the SHA1 of their source. Scripts from SCRIPT LOAD are evicted
// last, because applications may rely on them. It is safe for concurrent use.
type Cache struct {
	// compiling serializes the compilation of long sources, which takes a hundred times their size in memory.
	compiling sync.Mutex

	// mu guards the fields below.
	mu      sync.Mutex
	scripts map[string]*cached
	// run and loaded are lists of *Script, most recently used first. Get adds to run, and Load adds to loaded.
	run      list.List
	loaded   list.List
	bytes    int
	bytesMax int
}

// cached locates a script in one of the LRU lists.
type cached struct {
	in *list.List
	at *list.Element
}

// overheadBytes estimates the memory of a cached script, excluding its source and code.
const overheadBytes = 512

func (s *Script) cacheBytes() int { return s.bytes + overheadBytes }

// NewCache returns a cache that takes about bytesMax of memory.
func NewCache(bytesMax int) *Cache {
	return &Cache{scripts: make(map[string]*cached), bytesMax: bytesMax}
}

// Get returns the script for a source, compiling it if it is not cached. fault is as for Compile.
func (c *Cache) Get(source []byte) (s *Script, fault string) { return c.get(source, &c.run) }

// Load is like Get, for SCRIPT LOAD. It makes the script less likely to be evicted.
func (c *Cache) Load(source []byte) (s *Script, fault string) { return c.get(source, &c.loaded) }

func (c *Cache) get(source []byte, in *list.List) (s *Script, fault string) {
	s = c.Find(SHA1(source))
	if s == nil {
		s, fault = c.compile(source)
	}
	if fault == "" {
		c.add(s, in)
	}
	return s, fault
}

// Sources of at least longSourceBytes are compiled one at a time.
const longSourceBytes = 64 << 10

func (c *Cache) compile(source []byte) (s *Script, fault string) {
	if len(source) >= longSourceBytes {
		c.compiling.Lock()
		defer c.compiling.Unlock()
	}
	return Compile(string(source[:min(len(source), sourceBytesMax+1)]))
}

// Find returns the script with the given hexadecimal SHA1, or nil if it is not cached.
func (c *Cache) Find(sha string) *Script {
	c.mu.Lock()
	defer c.mu.Unlock()
	known := c.scripts[strings.ToLower(sha)]
	if known == nil {
		return nil
	}
	known.in.MoveToFront(known.at)
	return known.at.Value.(*Script)
}

// Flush forgets all scripts.
func (c *Cache) Flush() {
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.scripts)
	c.run.Init()
	c.loaded.Init()
	c.bytes = 0
}

// add adds a script to a list, and evicts others if the cache is full. It never moves a script out of c.loaded.
func (c *Cache) add(s *Script, in *list.List) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if known := c.scripts[s.SHA]; known != nil {
		if known.in == in || known.in == &c.loaded {
			return
		}
		c.remove(known)
	}
	c.scripts[s.SHA] = &cached{in, in.PushFront(s)}
	c.bytes += s.cacheBytes()
	for c.bytes > c.bytesMax && len(c.scripts) > 1 {
		oldest := c.run.Back()
		if oldest == nil || oldest.Value == s {
			oldest = c.loaded.Back()
		}
		c.remove(c.scripts[oldest.Value.(*Script).SHA])
	}
}

func (c *Cache) remove(known *cached) {
	s := known.in.Remove(known.at).(*Script)
	delete(c.scripts, s.SHA)
	c.bytes -= s.cacheBytes()
}
