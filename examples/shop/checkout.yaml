# Charges an order and ships it. If it cannot be shipped, the charge is refunded. Both shops define these three tasks.
name: checkout
target:
  workflow:
    steps:
      charge:
        task: charge
        undo: {task: refund}
      ship:
        needs: [charge]
        task: ship
