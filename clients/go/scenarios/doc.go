// Package scenarios tests the client against the faults that clients/scenarios.md lists.
//
// The tests use real nodes and only the client's exported API. The package has no code to import.
package scenarios
