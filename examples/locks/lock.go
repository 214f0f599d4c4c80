// Holds the lock "report" through the JSON API.
//
// usage: go run lock.go HOST:PORT
package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"log"
	"net/http"
	"os"
	"time"
)

type object = map[string]any

func call(method string, request object) object {
	body, err := json.Marshal(request)
	if err != nil {
		log.Fatal(err)
	}
	response, err := http.Post("http://"+os.Args[1]+"/v3/concur/locks/"+method, "application/json", bytes.NewReader(body))
	if err != nil {
		log.Fatal(err)
	}
	defer response.Body.Close()
	var reply object
	if err := json.NewDecoder(response.Body).Decode(&reply); err != nil || response.StatusCode != http.StatusOK {
		log.Fatalf("%s: %s %v %v", method, response.Status, reply["message"], err)
	}
	return reply
}

func main() {
	session := object{"lease": call("session/open", object{"ttl_s": 10, "lock_delay_s": 5})["lease"]}
	renewals := time.NewTicker(3 * time.Second)
	go func() {
		// A failed renewal ends the program, and with it the work.
		for range renewals.C {
			call("session/keepalive", session)
		}
	}()

	lock := call("acquire", object{"name": "report", "lease": session["lease"]})
	// Send the token or the sequencer with each request. The resource compares the token, or makes this call.
	if call("check", object{"sequencer": lock["sequencer"]})["held"] != true {
		log.Fatal("the lock was lost")
	}
	fmt.Println("held with sequencer", lock["sequencer"])
	renewals.Stop()
	call("session/close", session)
}
