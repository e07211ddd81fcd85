package commands

import (
	"cmp"
	"slices"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// geoSearch holds the parsed arguments of GEOSEARCH, GEORADIUS or one of their variants.
type geoSearch struct {
	// source is the index of the argument with the key to search.
	source int
	area   geoArea
	// unit is the size of the distance unit, in meters.
	unit float64
	// from is the option that set the center: "frommember" or "fromlonlat".
	from string
	// by is the option that set the shape: "byradius" or "bybox".
	by string

	withDist, withHash, withCoord bool
	ascending, descending         bool
	// any is true if the search may stop at the first matches, instead of finding the nearest ones.
	any bool
	// count limits the number of results. 0 means unlimited.
	count int64
	// store is the index of the argument with the destination key, or 0 if there is none.
	store     int
	storeDist bool
}

// geoFound is a member in the area of a search.
type geoFound struct {
	member          []byte
	score, distance float64
}

// geoStoredBytes is the memory that it takes to store a member that was found.
const geoStoredBytes = 128

func runGeoSearch(c *Call) {
	s := geoSearch{source: 1, unit: 1}
	if c.command.Name == "geosearchstore" {
		s.source = 2
		s.store = 1
	}
	z := c.zset(s.source)
	s.parse(c, z)
	s.check(c)
	if c.failed() {
		return
	}
	var found []geoFound
	if z.Len() > 0 {
		found = s.find(z)
	}
	if s.store == 0 {
		c.answer(s.reply(c.replies(), found))
		return
	}
	if !c.Space.MayBuild(len(found) * geoStoredBytes) {
		c.answerInt(0)
		return
	}
	members := new(zmembers)
	seen := make(map[string]bool)
	for _, f := range found {
		// Skip duplicates. In a very coarse grid, the same cell can be searched twice.
		if seen[string(f.member)] {
			continue
		}
		seen[string(f.member)] = true
		if s.storeDist {
			f.score = f.distance / s.unit
		}
		members.add(f.member, f.score)
	}
	c.store(s.store, members)
}

// parse parses the arguments after the key.
func (s *geoSearch) parse(c *Call, z *keyspace.ZSet) {
	i := s.source + 1
	switch strings.TrimSuffix(c.command.Name, "_ro") {
	case "georadius":
		s.area.center = c.position(2)
		s.radius(c, 4)
		i = 6
	case "georadiusbymember":
		if z.Len() > 0 {
			s.centerOn(c, z, c.arg(2))
			s.radius(c, 3)
		}
		i = 5
	}
	for i < len(c.args) {
		i += s.option(c, z, i)
	}
}

// option parses the option at argument i, and returns the number of arguments that it consumed.
func (s *geoSearch) option(c *Call, z *keyspace.ZSet, i int) (used int) {
	left := len(c.args) - i - 1
	search := strings.HasPrefix(c.command.Name, "geosearch")
	mayStore := c.command.Name == "georadius" || c.command.Name == "georadiusbymember"
	switch {
	case c.is(i, "withdist"):
		s.withDist = true
	case c.is(i, "withhash"):
		s.withHash = true
	case c.is(i, "withcoord"):
		s.withCoord = true
	case c.is(i, "any"):
		s.any = true
	case c.is(i, "asc"):
		s.ascending = true
		s.descending = false
	case c.is(i, "desc"):
		s.ascending = false
		s.descending = true
	case c.is(i, "count") && left >= 1:
		s.count = c.int(i + 1)
		if s.count <= 0 {
			c.fail("ERR COUNT must be > 0")
		}
		return 2
	case mayStore && left >= 1 && (c.is(i, "store") || c.is(i, "storedist")):
		s.store = i + 1
		s.storeDist = c.is(i, "storedist")
		return 2
	case c.command.Name == "geosearchstore" && c.is(i, "storedist"):
		s.storeDist = true
	case search:
		return s.areaOption(c, z, i)
	default:
		c.fail(errSyntax)
	}
	return 1
}

// areaOption is like option, for the options of GEOSEARCH that define the area.
func (s *geoSearch) areaOption(c *Call, z *keyspace.ZSet, i int) (used int) {
	left := len(c.args) - i - 1
	switch {
	case c.is(i, "frommember") && left >= 1 && s.from != "fromlonlat":
		s.from = "frommember"
		if z.Len() > 0 {
			s.centerOn(c, z, c.arg(i+1))
		}
		return 2
	case c.is(i, "fromlonlat") && left >= 2 && s.from != "frommember":
		s.from = "fromlonlat"
		s.area.center = c.position(i + 1)
		return 3
	case c.is(i, "byradius") && left >= 2 && s.by != "bybox":
		s.by = "byradius"
		s.radius(c, i+1)
		return 3
	case c.is(i, "bybox") && left >= 3 && s.by != "byradius":
		s.by = "bybox"
		s.area.box = true
		s.box(c, i+1)
		return 4
	}
	c.fail(errSyntax)
	return 1
}

// centerOn centers the area on a member's position.
func (s *geoSearch) centerOn(c *Call, z *keyspace.ZSet, member []byte) {
	score, exists := z.Score(member)
	s.area.center = positionOf(score)
	if !exists {
		c.fail("ERR could not decode requested zset member")
	}
}

// radius parses a radius and its unit.
func (s *geoSearch) radius(c *Call, i int) {
	radius := c.float(i, "ERR need numeric radius")
	if radius < 0 {
		c.fail("ERR radius cannot be negative")
	}
	s.unit = c.unit(i + 1)
	s.area.radius = radius * s.unit
}

// box parses the width and height of a box, and their unit.
func (s *geoSearch) box(c *Call, i int) {
	width := c.float(i, "ERR need numeric width")
	height := c.float(i+1, "ERR need numeric height")
	if width < 0 || height < 0 {
		c.fail("ERR height or width cannot be negative")
	}
	s.unit = c.unit(i + 2)
	s.area.width = width * s.unit
	s.area.height = height * s.unit
}

// check fails the call if options conflict or are missing.
func (s *geoSearch) check(c *Call) {
	search := strings.HasPrefix(c.command.Name, "geosearch")
	switch {
	case s.store > 0 && (s.withDist || s.withHash || s.withCoord):
		what := "STORE option in GEORADIUS"
		if search {
			what = "GEOSEARCHSTORE"
		}
		c.fail("ERR " + what + " is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
	case search && s.from == "":
		c.fail("ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for " + string(c.arg(0)))
	case search && s.by == "":
		c.fail("ERR exactly one of BYRADIUS and BYBOX can be specified for " + string(c.arg(0)))
	case s.any && s.count == 0:
		c.fail("ERR the ANY argument requires COUNT argument")
	}
}

// find returns the members in the area, sorted and limited as the options request.
func (s *geoSearch) find(z *keyspace.ZSet) (found []geoFound) {
	enough := func() bool { return s.any && int64(len(found)) >= s.count }
	for _, cell := range s.area.cells() {
		from, to := cell.scores()
		first := z.Seek(func(_ []byte, score float64) bool { return score < from })
		z.Each(first, false, func(member []byte, score float64) bool {
			if score >= to || enough() {
				return false
			}
			if d, in := s.area.distance(positionOf(score)); in {
				found = append(found, geoFound{member, score, d})
			}
			return true
		})
	}
	nearest := func(a, b geoFound) int { return cmp.Compare(a.distance, b.distance) }
	switch {
	case s.descending:
		slices.SortStableFunc(found, func(a, b geoFound) int { return nearest(b, a) })
	case s.ascending, s.count > 0 && !s.any:
		slices.SortStableFunc(found, nearest)
	}
	if s.count > 0 && int64(len(found)) > s.count {
		found = found[:s.count]
	}
	return found
}

func (s *geoSearch) reply(to *replies, found []geoFound) reply.Reply {
	for _, f := range found {
		about := []reply.Reply{reply.Bulk(f.member)}
		if s.withDist {
			about = append(about, reply.Text(fourDigits(f.distance/s.unit)))
		}
		if s.withHash {
			about = append(about, reply.Int(int64(f.score)))
		}
		if s.withCoord {
			about = append(about, coordinates(positionOf(f.score)))
		}
		r := about[0]
		if len(about) > 1 {
			r = reply.Array(about...)
		}
		if !to.add(r) {
			break
		}
	}
	return to.array()
}
