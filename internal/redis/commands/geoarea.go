package commands

import "math"

// geoArea is the area of a search: a circle or a box around a position. Lengths are in meters.
type geoArea struct {
	center        position
	radius        float64
	isBox         bool
	width, height float64
}

// distance returns how far p is from the center, and whether it is inside the area.
func (a *geoArea) distance(p position) (float64, bool) {
	d := distance(a.center, p)
	if !a.isBox {
		// The distance to the opposite side of the earth can be NaN. As in Redis, that counts as inside.
		return d, !(d > a.radius)
	}
	eastWestDistance := distance(p, position{a.center.lon, p.lat})
	return d, latDistance(p, a.center) <= a.height/2 && !(eastWestDistance > a.width/2)
}

// corners returns the approximate bounding box of the area.
func (a *geoArea) corners() (low, high position) {
	width, height := a.radius, a.radius
	if a.isBox {
		width, height = a.width/2, a.height/2
	}
	latDelta := height / earthRadius / radian
	// Use the edge nearer to the pole, where the width spans the most degrees.
	widestLat := a.center.lat + latDelta
	if a.center.lat < 0 {
		widestLat = a.center.lat - latDelta
	}
	lonDelta := width / earthRadius / math.Cos(widestLat*radian) / radian
	return position{a.center.lon - lonDelta, a.center.lat - latDelta}, position{a.center.lon + lonDelta, a.center.lat + latDelta}
}

// estimateStep estimates the step of the grid (see gridStep) in which a cell and its neighbors cover the area.
func (a *geoArea) estimateStep() uint {
	radius := a.radius
	if a.isBox {
		radius = math.Sqrt(a.width/2*(a.width/2) + a.height/2*(a.height/2))
	}
	if radius == 0 {
		return gridStep
	}
	const halfEquator = 20037726.37
	step := -1
	for ; radius < halfEquator; radius *= 2 {
		step++
	}
	if lat := math.Abs(a.center.lat); lat > 80 {
		step -= 2
	} else if lat > 66 {
		step--
	}
	return uint(min(max(step, 1), gridStep))
}

// cells returns cells that cover the area. They are in the order in which Redis searches, because it returns
// members in that order.
func (a *geoArea) cells() []cell {
	low, high := a.corners()
	center := cellOf(a.center, latMax, a.estimateStep())
	if center.step > 1 && !center.neighborsCover(low, high) {
		center = cellOf(a.center, latMax, center.step-1)
	}
	cellLow, cellHigh := center.corners()
	cells := []cell{center}
	for _, direction := range [][2]int{{0, 1}, {0, -1}, {1, 0}, {-1, 0}, {1, 1}, {-1, 1}, {1, -1}, {-1, -1}} {
		x, y := direction[0], direction[1]
		isSouth := y < 0 && cellLow.lat < low.lat
		isNorth := y > 0 && cellHigh.lat > high.lat
		isWest := x < 0 && cellLow.lon < low.lon
		isEast := x > 0 && cellHigh.lon > high.lon
		isOutside := isSouth || isNorth || isWest || isEast
		neighbor := center.move(x, y)
		// Skip neighbors outside the area, and duplicates: in a 2x2 grid, opposite neighbors are the same cell.
		if center.step >= 2 && isOutside {
			continue
		}
		if neighbor == cells[len(cells)-1] {
			continue
		}
		cells = append(cells, neighbor)
	}
	return cells
}

// neighborsCover reports whether the cell and its neighbors cover the box with the corners low and high.
func (c cell) neighborsCover(low, high position) bool {
	_, north := c.move(0, 1).corners()
	south, _ := c.move(0, -1).corners()
	_, east := c.move(1, 0).corners()
	west, _ := c.move(-1, 0).corners()
	return north.lat >= high.lat && south.lat <= low.lat && east.lon >= high.lon && west.lon <= low.lon
}
