module campanile

go 1.27
