package script

import (
	"container/list"
	"strings"
	"sync"
)

// CacheShare is the divisor of a node's memory that gives the size of its Cache.
const CacheShare = 64

// CacheBytes is the size of a Cache outside a node.
const CacheBytes = 64 << 20

// Cache keeps scripts by the SHA1 of their source. When it is full, it forgets those that were not used for longest:
// first those that were only run, because programs may rely on scripts that they have loaded. It may be used
// concurrently.
type Cache struct {
	compiling sync.Mutex // is held while a long source is compiled, which takes a hundred times its size

	mu       sync.Mutex // guards what follows
	scripts  map[string]*cached
	run      list.List // of *Script, the one used last in front
	loaded   list.List // likewise: by SCRIPT LOAD
	bytes    int
	bytesMax int
}

// cached is the place of a script in one of the lists.
type cached struct {
	in *list.List
	at *list.Element
}

// overheadBytes is what a script takes beside its source and its code.
const overheadBytes = 512

func (s *Script) cacheBytes() int { return s.bytes + overheadBytes }

// NewCache returns a cache that takes about bytesMax of memory.
func NewCache(bytesMax int) *Cache {
	return &Cache{scripts: make(map[string]*cached), bytesMax: bytesMax}
}

// Get returns the script with a source, and compiles it unless it is there. fault is that of Compile.
func (c *Cache) Get(source []byte) (s *Script, fault string) { return c.get(source, &c.run) }

// Load is like Get, for SCRIPT LOAD.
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

// longSourceBytes is the size from which on sources are compiled one at a time.
const longSourceBytes = 64 << 10

func (c *Cache) compile(source []byte) (s *Script, fault string) {
	if len(source) >= longSourceBytes {
		c.compiling.Lock()
		defer c.compiling.Unlock()
	}
	return Compile(string(source[:min(len(source), sourceBytesMax+1)]))
}

// Find returns the script with a SHA1 in hex, nil if it is not there.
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

// add adds a script to a list. A loaded one stays in its list.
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
