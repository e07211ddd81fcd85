package commands

import "math"

// Positions are stored as the scores of a sorted set. A score identifies a cell in a grid of 2^26 columns and rows. It
// interleaves the bits of the column and the row, column first, so a cell of a coarser grid is a range of scores.

const (
	// gridStep is the step of the finest grid. A grid of step n has 2^n columns and rows.
	gridStep = 26
	lonMax   = 180
	// latMax is the latitude at which the grid ends, as in most web maps.
	latMax      = 85.05112878
	earthRadius = 6372797.560856
	radian      = math.Pi / 180
)

// position is a place on earth, in degrees.
type position struct{ lon, lat float64 }

func (p position) isValid() bool { return math.Abs(p.lon) <= lonMax && math.Abs(p.lat) <= latMax }

// cell is column x and row y of a grid.
type cell struct {
	x, y uint32
	step uint
}

// cellOf returns the cell that contains p, in a grid whose rows end at the latitude latEnd.
func cellOf(p position, latEnd float64, step uint) cell {
	cells := float64(uint64(1) << step)
	return cell{
		x:    uint32((p.lon + lonMax) / (2 * lonMax) * cells),
		y:    uint32((p.lat + latEnd) / (2 * latEnd) * cells),
		step: step,
	}
}

// positionOf returns the position that a score stands for.
func positionOf(score float64) position {
	bits := uint64(int64(score))
	low, high := cell{x: compactBits(bits >> 1), y: compactBits(bits), step: gridStep}.corners()
	return position{
		lon: min(max((low.lon+high.lon)/2, -lonMax), lonMax),
		lat: min(max((low.lat+high.lat)/2, -latMax), latMax),
	}
}

func (c cell) corners() (low, high position) {
	return position{c.degrees(c.x, lonMax), c.degrees(c.y, latMax)}, position{c.degrees(c.x+1, lonMax), c.degrees(c.y+1, latMax)}
}

// degrees returns the coordinate at which a column or row begins. The outer float64 conversion prevents a fused
// multiply-add, so that the result is the same on all machines.
func (c cell) degrees(index uint32, degreesMax float64) float64 {
	return -degreesMax + float64(float64(index)/float64(uint64(1)<<c.step)*(2*degreesMax))
}

// bits returns the interleaved bits of the cell's column and row.
func (c cell) bits() uint64 { return spreadBits(c.x)<<1 | spreadBits(c.y) }

// scoreRange returns the range [from, to) of the scores in the cell.
func (c cell) scoreRange() (from, to float64) {
	shift := 2 * (gridStep - c.step)
	return float64(c.bits() << shift), float64((c.bits() + 1) << shift)
}

// move returns the cell that is x columns and y rows away, wrapping around at the edges of the grid.
func (c cell) move(x, y int) cell {
	mask := uint32(1)<<c.step - 1
	if x != 0 {
		c.x = (c.x + uint32(x)) & mask
	}
	if y != 0 {
		c.y = (c.y + uint32(y)) & mask
	}
	return c
}

// spreadBits interleaves the bits of v with zeros, so that bit i moves to bit 2*i.
func spreadBits(v uint32) uint64 {
	b := uint64(v)
	b = (b | b<<16) & 0x0000ffff0000ffff
	b = (b | b<<8) & 0x00ff00ff00ff00ff
	b = (b | b<<4) & 0x0f0f0f0f0f0f0f0f
	b = (b | b<<2) & 0x3333333333333333
	return (b | b<<1) & 0x5555555555555555
}

// compactBits is the inverse of spreadBits.
func compactBits(b uint64) uint32 {
	b &= 0x5555555555555555
	b = (b | b>>1) & 0x3333333333333333
	b = (b | b>>2) & 0x0f0f0f0f0f0f0f0f
	b = (b | b>>4) & 0x00ff00ff00ff00ff
	b = (b | b>>8) & 0x0000ffff0000ffff
	return uint32(b | b>>16)
}

// distance returns the great-circle distance between two positions, in meters. The last of its 17 digits may differ
// from Redis, which uses C's sine function. Only STOREDIST exposes that many digits.
func distance(a, b position) float64 {
	x := math.Sin((b.lon*radian - a.lon*radian) / 2)
	if x == 0 {
		return latDistance(a, b)
	}
	y := math.Sin((b.lat*radian - a.lat*radian) / 2)
	return 2 * earthRadius * math.Asin(math.Sqrt(y*y+math.Cos(a.lat*radian)*math.Cos(b.lat*radian)*x*x))
}

// latDistance is how far b is north or south of a, in meters.
func latDistance(a, b position) float64 {
	return earthRadius * math.Abs(b.lat*radian-a.lat*radian)
}
