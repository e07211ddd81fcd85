package keyspace

import "math/rand/v2"

// sample visits n distinct random numbers in [0, size). If n is at least size, it visits all numbers of that range in
// order.
func sample(rng *rand.Rand, n, size int, visit func(i int)) {
	if n >= size {
		for i := range size {
			visit(i)
		}
		return
	}
	isChosen := make(map[int]struct{}, max(n, 0))
	// This is Floyd's sampling algorithm.
	for i := size - n; i < size; i++ {
		number := rng.IntN(i + 1)
		if _, taken := isChosen[number]; taken {
			number = i
		}
		isChosen[number] = struct{}{}
		visit(number)
	}
}
