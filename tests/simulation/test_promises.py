"""The guarantees hold in random runs with kills, pauses, and lost, duplicated or reordered messages.

A failure names its seed. `python -m tests.simulation SEED` prints the timeline of that run.
"""

from __future__ import annotations

import pytest
from tests.simulation.run import ALL_LAYERS_FROM, draw_scenario, play
from tests.simulation.tiers import tiered

from amends.processors.store import workflow_store

SEEDS = 1_000
BATCH = 50
REGRESSION_SEEDS = {
    19003004662: "checker: the operator answered each refusal of an edit with further edits, and never stopped",
    19003002303: "checker: a child waited with its parent for an operator's decision on a newer turn of the same Undo",
    19003001411: "checker: a covered step waited with its covering step behind a reported outage, and was overtaken",
    17103003202: "the late answer of a probe of an open call stood for the check of that call's doubted refusal",
    17101405956: "a job's first try succeeded without waiting for a call that a worker of an earlier run had sent",
    17101403788: "a call that was proven absent stood for a replaced agent's equal call, which got no incident",
    17101402223: "a success did not wait for its own unknown call, which a replaced agent had begun and never sent",
    17101115897: "checker: a success waited for an earlier rollback, which was held behind an abandoned call",
    17101102090: "only a replaced agent got the result of its successor's call, which stayed without an incident",
    17101008270: "checker: a replaced agent's unknown call was left out of the success, with an incident",
    17101000888: "checker: an undo had passed held steps, and was on its way when a late outcome released them",
    17100601420: "an undo that was commanded before a user's Undo ran ahead of the later calls' undos",
    17100602673: "checker: a covered call's window had closed, and its covering call declared no resources",
    17100278234: "checker: a frozen agent reported an undone call after its successor's success, a stated limit",
    17100401032: "checker: took the expiry of a held undo's key, a day later, for work in progress",
    16200273972: "an agent's own refund closed the incident of an unanswered undo, which had taken effect too",
    16200274950: "a replaced agent took a later epoch's success for its own, although its call was undone",
    16100279409: "checker: a request that named the Undo reached a child once its placeholder had been evicted",
    16100271363: "a stalled click's intent replaced another's dry checks with none, which then counted as passed",
    15900277557: "checker: took a rival's call, begun after the rollback request, for the agent's own refused call",
    15800272768: "checker: a lapsed hold used up the deliveries, and a late redelivery failed on purpose",
    15700270909: "checker: took the start of a queued job for progress of its parent's agent",
    15600276876: "checker: an agent went back further than its savepoint, and asked for a second, different effect",
    15100276472: "limit: a late duplicate of a commit's report opened an incident, although the undo came later",
    15100272422: "a turn kept, without an incident, the call of a replaced agent that then gave up",
    15100277143: "checker: a run ended after an operator had reverted a first try, but before that was recorded",
    14800274382: "checker: a queued job started after its parent was undone and had run again, a stated limit",
    14800274626: "a retry got the choice of a replaced worker that had only begun a call, and not its successor's",
    14800279075: "the incident about a row that was committed after its undo held up the job's next run",
    14800271686: "checker: a row was committed after `undo_to` had undone its call, so `contradiction` was right",
    14700271311: "checker: a job had gone on without a call that then landed, so `abandoned_call` was right",
    14700278934: "checker: like 14700275823, where a probe had found the call",
    14700275823: "checker: like 13100279634, where the agent had asked to acquire the ended turn",
    14500278573: "checker: a call was undone beneath one that stayed for a third's closed window, a stated limit",
    14500273807: "a woken turn answered without a call that was still being finished, and the call was kept silently",
    14400278849: "a resumed agent got the result of an abandoned call that an operator had reverted",
    14400277662: "a job succeeded without waiting for an unknown call that its replaced worker had just sent",
    14400271952: "a retry replayed a hold that had lapsed long before its call had settled",
    14400271884: "a replaced worker woke after its job's success, chose anew, and was told of that success",
    14300273733: "checker: a run ended while an operator's resume of a lane was waiting for a ledger outage",
    14000272347: "checker: a replaced agent gave up a turn that had sent nothing, and that then ended as interrupted",
    13900277309: "checker: a parent waited for its child's incident about a late success, which is a stated limit",
    13900272841: "after a rollback to a savepoint, a failed read told the agent that nothing was done",
    13900270604: "checker: a job made a call as its rollback began, and stopped for a retry before it heard of that",
    13800271065: "checker: a request landed late, after the undo that covers it, which is a stated limit",
    13600273273: "a resumed agent got an old rollback's report, while the replaced agent made its refused call",
    13400272435: "checker: a first try that was found waited for an operator's word on an undo that covers it",
    13400271293: "a worker sent its call although it had just heard that another had taken its job over",
    13200276906: "a receipt counted as undone, because a child's newer run hid the one that had closed with a loss",
    13100279634: "checker: an agent resumed an ended turn, and was rightly told that its only call was undone",
    13100273022: "a job that went back from a refused call was reported for skipping undone work",
    13100272313: "checker: a child that a savepoint had given up counted as kept, because it was started again",
    13000272712: "checker: a service made a second effect under a key that it knew, as a client's hidden first try",
    12700274331: "checker: a write that a parallel write's undo had removed counted as remaining at its job's retry",
    12600275741: "checker: like 12200277881, where the undo had failed because its lease had expired",
    12600271951: "a covered step was undone again while a dead agent's attempt kept its covering step open",
    12600271164: "an unconfirmed job that its queue retried was kept as a success, although it had done nothing",
    12500276639: "a probe's finding was undone without an operator, although its silent owner was then refused",
    12500271538: "checker: missed the reported outage of a later call that had no answer, and had had no effect",
    12500271159: "checker: counted the finding of an older probe that ran again, which is left to the recheck",
    12300273403: "limit: the console refused every decision while the ledger held only a late duplicate of a STARTED",
    12200277881: "checker: nobody retried a breaker's incident after a rebuild from a snapshot had left it open",
    12200274500: "checker: a write that a parallel write's undo had removed counted again once the agent wrote anew",
    12200276859: "checker: the operator reverted only a client's hidden first try, and marked the whole call as undone",
    12100276660: "the user's next payment was refunded, because the broker's clock went back between two probes",
    12100271093: "limit: every retry of a job got the same lapsed hold under its key",
    12100276031: "checker: a replaced agent was refused its success over an earlier agent's result that was undone",
    12100279968: "an Undo that had taken a later turn back said that it had expired, and had undone nothing",
    12000272212: "limit: a running child made an irreversible call while the Undo's confirmation was on its way",
    12000276688: "checker: a job's start was confirmed after its lease, and its first call came after the rollback",
    12000276266: "checker: a resumed agent was refused its success over a call whose undo had failed",
    12000278223: "a delivery that had waited for its job's rollback began a new run, which its undone parent missed",
    12000276497: "the same after an Undo, whose user was told that everything was undone",
    12000275521: "an Undo that had begun was reported as busy, because a finishing child could not be read",
    11600270862: "limit: in a run of 0.8.0, a replaced agent's unanswered call stays",
    11600279867: "checker: a parent was to wait for a late request whose probe had found the user's next payment",
    11600270794: "`keep_later` overlooked that a later turn shared a resource with a call whose undo was pending",
    11700273226: "a delivery that had lost the race for a job took it from the winner without waiting for an answer",
    11500278021: "a report left out an accepted loss, because a deadline past the pivot had begun another rollback",
    11500270668: "checker: missed that a probe had found an open call's effect before the savepoint",
    11400276892: "checker: ordered an abandoned call's undo after a late request that had not been found yet",
    11300275430: "checker: an agent gave up in an outage before any call, and its successor did the work",
    11300275398: "checker: missed that a replaced agent's accepted call was undone before it had a result",
    11300273891: "limit: a frozen agent reported a call's success during its undo, which an operator had to confirm",
    11300272925: "a job forgot a choice on which its retry had acted, once the first try's call proved unsent",
    11200277710: "checker: missed that a parallel write's undo had restored the value from before both",
    11200277615: "checker: missed that a parallel write's undo had also reverted a write whose outcome was unknown",
    11200275004: "checker: took the undo of a value that a retry had set again for the undo of the first write",
    11200273819: "checker: missed that undo_to had already crossed a child's irreversible call",
    11200273449: "a receipt reported an agent's own undo as missed, although everything was undone",
    11200273302: "checker: during a rebuild, a parent's repeated request reached the older of two undone runs",
    11100279151: "checker: a receipt warned of an unconfirmed call whose undo had found nothing",
    11100275898: "a retry's unknown call hid the effect of a refused call",
    11100274968: "limit: beside 0.8.0, a frozen turn keeps a call that gave it an error",
    11100272988: "checker: a call was planned again after a replayed result that was already undone",
    11100272034: "limit: a retry made a lapsed call again, and both of the jobs that it had queued ran",
    11100271254: "limit: an undo passed a later abandoned call whose window had closed",
    11100270687: "checker: a call began just after the rollback, and its agent's success stayed unconfirmed",
    11000000362: "checker: missed that a success waited for an irreversible call that undo_to had crossed",
    10500277977: "a job got the id of a lapsed hold, because its re-send had made a new one without an answer",
    10500273325: "Undo went past an irreversible call of a sub-agent that had failed",
    10500273089: "limit: a rebuild left a breaker's incident open, after its events had expired",
    10400275230: "checker: missed that the undo of a later write had restored the value from before both",
    10400272757: "checker: counted the choice of a worker that woke after its job's success, and made no call",
    10000000159: "a receipt said that all was undone, because a job's empty run hid the one that was being undone",
    9300277904: "checker: expected an order for a call that a child had started after its rollback had begun",
    9300273728: "checker: missed that the owner, whose success was not confirmed in time, relied on the effect",
    9200279772: "a replaced agent went on after rollbacks that it had missed, and its successor took it to be gone",
    9200279115: "checker: expected an order between a call and an earlier one that its report had left to an operator",
    9200274129: "checker: took the last status of a run for current, although its id had a later run",
    9100279916: "like 9100277887, after a rollback to a savepoint",
    9100277887: "of two parallel calls, only the first learnt of another agent's calls, and the second repeated one",
    9000004648: "a replaced agent was told of a success that had abandoned a call whose result it held",
    9000003394: "the warning of an undo window could not be closed once its abandoned call was left in place",
    9000000032: "checker: expected a queued job to be undone by a rollback that had kept its call",
    9000000151: "a stray event's incident could not be closed, because its workflow id had since begun a run",
    8100001881: "a resumed agent's rollback left a call that it had replayed after its savepoint",
    8100001371: "compaction kept a replaced processor's record, which hid an open incident",
    8100000075: "two live agents made a call without a key twice, and no incident said so",
    7400278388: "like 7400275203",
    7400275203: "a replaced processor opened an outage's incident, of which its successor knew nothing",
    7400273365: "checker: a covered step waited with the outage of its covering step",
    7400272724: "checker: a job's next try adopted what a probe had found, which was then undone like any call",
    7300274268: "a success waited for an abandoned write whose undo was behind an operator's decision",
    7300276710: "a kept turn was rolled back at its lease's end, because a probe had found its unanswered call absent",
    7300270634: "checker: expected the effect of a lost call whose frozen agent was killed before it could answer",
    7200278715: "checker: expected a dry check of a call that a rollback to a savepoint was already undoing",
    7000273479: "checker: expected a rollback's report to know of a request that landed after its call's undo",
    5600271676: "a kept turn's frozen agent was not told of its lost call, because the undo of that had not ended",
    6100279141: "a job succeeded over a replaced worker's unknown call, for which its last try had withheld its own",
    6200270920: "checker: counted the finding of a repeated probe, which the processor leaves to its recheck",
    6200272686: "checker: expected a parent's undo to wait for its child's late request, which has an incident",
    6000273307: "an agent's own refund landed after a probe had missed it, and amends had refunded too",
    6100275207: "checker: expected a dry check of an abandoned call, which was already being undone",
    6000279262: "checker: demanded no incident for a second worker's call after the first one's success",
    6000276010: "simulated queue: gave up while the rollback of its job waited for a re-send",
    6100280018: "simulated agent: reported success in the middle of a replayed rollback, which `workflow` refuses",
    6000277215: "an unfinished job was undone past a conflict, because the request's time ended before its dry check",
    5900271594: "checker: expected a rebuilt breaker to count the undos of evicted runs in the ledger's order",
    5900274261: "a job's retry repeated a call, because a replayed rollback had reached back past its savepoint",
    5900277980: "checker: missed that an undo waited for the incident of a later write whose outcome was unknown",
    5700274257: "a replayed rollback's report left out a step that had first been tried before the savepoint",
    5700277086: "checker: took an answered call for abandoned, because its repeat after `undo_to` got no answer",
    5700278363: "checker: missed a cycle through the sequential order and a covered step whose window had closed",
    5800278076: "checker: expected the effect of a call whose agent had asked for its undo, and was then killed",
    5500277337: "an undo overtook a covered step with the same resource, whose covering undo waited for an outage",
    5200279885: "a rollback to a savepoint undid a call that a job's retry had made before it",
    5500279288: "checker: counted a message as relying on a turn after an operator had rolled that message back",
    5200276247: "the broker's clock stepped back between the opening and the closing of an outage's incident",
    5300271556: "a kept turn's frozen agent was told of a success, although its lease had ended and undone its call",
    4000278741: "a replaced processor opened an outage's incident, whose end its successor read in the same batch",
    3300279148: "a replaced processor opened a breaker's incident by its clock, after that breaker had closed",
    4000271734: "checker: the report of an abandoned call waited for a success that waited for an operator",
    4000276544: "checker: expected an order for a late request whose probe had found the user's next payment",
    4100275322: "checker: took the steps of a rollback to a savepoint for those that a dead turn had abandoned",
    5000002874: "an undo that had begun was reported as refused, because an operator had accepted a loss",
    5000004614: "a receipt left out a child that had closed with a loss",
    3300272724: "after a breaker closed, queued runs held all permits for their lost commands",
    3200273142: "a lagging processor let an undo overtake one whose outage had already ended",
    3200277775: "checker: a job's lease expired while it waited for the confirmation of its start",
    3200274122: "checker: a child's probe by arguments took the user's next payment for a late request",
    3200275858: "checker: the policy `halt` kept another undo, and so the success, behind an abandoned call",
    3100276029: "the replay of a rollback after a success reported the abandoned calls instead of its own",
    3100278445: "checker: the undo of a late request waited for an operator's decision on a later call",
    1000004743: "checker: an undo waited for the write of a later call that had landed first",
    1000007475: "checker: an undo that waited for a later write did not block the one before it",
    918282682: "harness: an agent that had lost its workflow crashed while it reported a failure",
    112007357: "a call whose 202 was lost was given up, and its covering undo ran before the call landed",
    112014576: "checker: two steps set one value, and the second's undo was attributed to the first",
    111051484: "a decision on an unknown call was applied to a resend that was still pending",
    200004198: "a success abandoned a call between the plan and the start of an undo that this call depended on",
    108093511: "a waiting request was overtaken by the resumption that it concerned, and treated as known",
    106055790: "two sends of an agent's undo named two calls, and one was never made: both calls were closed",
    103043871: "checker: expected an order for a rejected call that was resent after an undo had started",
    101070536: "a batch was commanded again with fewer undos, and freed slots that were still in use",
    101023045: "checker: a run that a duplicate STARTED began after the retention was evicted again",
    101036071: "a batch's first undo lost its slot when later ones timed out, and still ran",
    101044156: "steps covered by a loss were undone again after the agent had undone the lost step",
    101051824: "a late decision on an unknown call applied to the next incident, which had the same version",
    100982781: "checker: a covered step whose undo window had closed formed a cycle in the undo order",
    100834675: "checker: a result that arrived after its undo opened an incident after the success",
    100886085: "a loss that was accepted became COMPENSATED when a stale re-send had no effect",
    100799546: "an undo with an unknown outcome was resent after another that may have covered it",
    100752082: "harness: two consecutive pauses delayed a send for longer than A1 allows",
    8528515: "an accepted undo was resent and then reported as dropped, and the resend was forgotten",
    8365777: "one process captured another's write as its before-image, and its undo restored that",
    8506387: "a paused process assumed that the other had died, and reused its expired key",
    8500751: "checker: a late duplicate overwrote an effect, which was correctly reported as gone",
    8534752: "like 8500751",
    6042201: "an older attempt failed between the last one's plan and start, which ran despite the incident",
    8157280: "a parent's requests to its child were ordered by their duplicates",
    8179586: "a completed call was resent after a savepoint, and made again after a rollback to it",
    8401598: "like 8179586, with two processes that sent the call",
    8282570: "like 8179586, with a first attempt that was known only from a callback",
    9131929: "like 8179586, with a process that was paused during the savepoint",
    8210819: "two processes gave different ids to a call of which only the abandonment was recorded",
    8065454: "a replay from a later offset measured an idle gap differently after a clock went back",
    8053796: "a child of an ended epoch started after its parent's success, and its undo had an incident",
    8090331: "an undo had been given up on when it turned out that its call had not been made",
    8050363: "a zombie repeated a call after its undo, and the new attempt was never reconciled",
    8025493: "an agent relied on another process's call that its rollback report listed as undone",
    6024514: "a zombie wrote to a closed workflow whose start had expired",
    6001631: "a rejected STARTED was retained for longer than the run that had rejected it",
    6008088: "an agent asked to roll back an ended epoch, and its own late call was reported as undone",
    6045230: "an undo's key expired while the request was in flight, so it was undone twice",
    6048963: "a fenced zombie kept reading at an expired offset",
    300652: "two agents of one workflow waited for one approval, and both called; one effect was undone for the two",
    300685: "checker: missed the incident of a superseded agent that began a call after the success",
    415887: "a call was resent with a new dependency, which was then undone first",
    419765: "the compensator missed a child that was announced between an undo's plan and its start",
    441049: "a duplicate STARTED of a resumed child counted its parent's request twice",
    305143: "a call whose 202 was lost landed after its undo",
    405302: "another process's newer attempt, which had no effect, hid this process's result",
    402398: "an evicted child was treated as never started, and its loss as undone",
    1053965: "an undo's 202 arrived after its lease, and the undo was sent again",
    1003932: "a circuit breaker's trial undo waited for itself after the breaker reopened",
    1001156: "a child that resumed during the search for it was rolled back when nothing was found",
    1025103: "like 1001156, with a replay that began after the request under which the child started",
    301332: "a duplicate STARTED of an evicted child answered its parent's request",
    301479: "a replay restored as RUNNING an earlier run of a child that had started rolled back",
    604065: "a duplicate STARTED moved a call after a savepoint, so a resumed agent repeated it",
    1188720: "a request for a loaded child waited for another's replay, and was applied out of order",
    1201662: "like 1188720, without a repeated request, so the child stayed SUCCEEDED",
    1222522: "like 1188720, with a running child whose next run never ended",
    1211275: "the circuit breaker missed an operator's decision on an undo of an evicted workflow",
    1259960: "like 1211275, with an accepted loss",
    1156167: "of two equal calls, one done and one open, a resumed agent repeated the open one",
    1102527: "checker: treated calls as equal although they used different ids",
    1204062: "like 1102527, where the earlier call had failed for the first process",
    1196140: "harness: gave a step two subjects after a rolled-back step of its call had taken effect",
    1164181: "a rollback widened between a retried undo's plan and its start, so the undo ran too early",
    1257283: "like 1164181, with an undo that was retried three epochs later",
    1358521: "like 1164181, where an operator rolled back a succeeded workflow",
    1345979: "the rest of a batch was commanded in the slot that its started part still used",
    1310526: "like 1345979, where the started part was never acknowledged",
    1284807: "a call in effect was made again after another process's repeat of it had been undone",
    1087174: "a call in effect was repeated and undone when one process rolled back after another's call",
    1229640: "harness: an effect counted as remaining after a late duplicate had overwritten it",
    1326485: "a 202 that arrived after its failure callback was attributed to the next attempt",
    1208573: "checker: counted a stale undo that sent no request as running",
    1273985: "like 1208573, with an undo whose ownership check could not read the ledger",
    1300209: "like 1208573, with other stale undos",
    1324805: "like 1208573, with an undo that lost the ownership check",
    1353755: "checker: a call that was planned again received another process's result",
    1268394: "like 1353755, with a result from a later epoch",
    1310059: "of two equal calls without an outcome, a resumed agent repeated the one that had never been sent",
    1169186: "like 1353755, beside another process's equal effect",
    1273381: "like 1164181",
    1320364: "another process's expired key was reused, and only one of the two effects was undone",
    1183853: "checker: treated a rejected resumption as the parent's child",
    1287959: "checker: the offset of a parent's last request depended on an evicted run",
    2200124: "a kept call was undone because of an unapproved attempt after the savepoint",
    2300055: "checker: another process had since undone a call that was reported as done",
    1605314: "a replaced agent was told of a full rollback, although its successor had succeeded",
    2101537: "a result that arrived again after UNDONE replaced edited arguments, but not their author",
    2103746: "like 2101537",
    2104524: "like 2101537",
    2105168: "like 2101537, with a late success",
    1387595: "after a rebuild, a repeated request for a child with two runs applied to neither",
    5308338: "checker: like 1387595, in its own replay",
    5100988: "a COMPENSATED workflow still had a granted undo for a call without an effect",
    5205882: "a run's events were not applied after its snapshot had waited for another run's replay",
    5100072: "a resuming STARTED began a new run, because the original start had expired",
    5308641: "like 5100072, and the resumed run was rolled back without a request",
    5314417: "like 5100072",
    5504982: "checker: expected a retried undo to wait for a child that was outside the rollback",
    5500125: "harness: a resumed agent read the partial history of a workflow whose start had expired",
    5308370: "an idle gap that ended at the ledger's oldest record was not counted",
    5318848: "harness: expired events that no checkpoint covered any more",
    1411354: "a call was planned again; a fix for another seed also fixed this one",
    20018989: "checker: confused an agent's undo of a repeated call with its undo of the first",
    20020044: "like 20018989, where the first process was killed",
    20031936: "like 20018989, with three processes",
    20044855: "like 20018989, beside an unapproved call",
    20046920: "like 20018989",
    20051074: "like 20018989, beside a child",
    20044928: "harness: gave two attempts of one step different subjects after another had failed",
    20007870: "an undo that was started and released lost its cover, so the step was undone twice",
    20052814: "like 20007870, with an undo in the same batch",
    20006936: "a call counted as covered because of another process's attempt, and was never undone",
    20020027: "a lagging processor evicted a parent's request before applying an event of its grace period",
    20025844: "a call that was discovered after the agent's own covering undo was undone again",
    20032508: "a call that was resent under its key reopened an accepted loss",
    20055605: "a halted child never answered, because the halt blocked the resend of an unknown call",
    20062650: "like 20055605, where a grandchild that waited for an operator blocked the call",
    20075656: "like 20055605, where the agent had died in that call",
    27300823: "an agent undid a step before its savepoint, and the covered steps were undone again",
    28400678: "a call's second attempt depended on a newer step, which was undone first and covered it",
    21025676: "checker: treated a compensator's resend as an agent's progress",
    20121909: "a rejected agent saw no status until another had used a later approval, and then called",
    21025275: "a parent's undo held a slot while it waited for its child, which needed that slot",
    21013005: "in a rebuild, a rejected STARTED began a run that hid the later ones",
    21036870: "an agent's undo with an unknown outcome blocked nothing during its resend: undone twice",
    21042381: "like 21036870, across several failovers",
    40022374: "only the second send of an agent's own undo named what it undid: undone twice",
    40071661: "an agent's covering undo before its savepoint had an unknown outcome: undone twice",
    40072572: "a deferred call landed after the agent's own undo, and was closed with it",
    40006763: "checker: expected a step whose covering undo waited for an operator to block others",
    40026405: "checker: ordered a step by its first attempt, although a later one had more dependencies",
    40075138: "like 40026405, where the first attempt was not executed",
    40046238: "checker: a call was made again after another process had undone it",
    40035935: "a Timeout that waited for a replay was checked against an idle gap that jitter had shortened",
    40114074: "an undo compared with the before-image of a later send that was not made, and found nothing to do",
    40112204: "checker: left a step out of the sequential order after it had waited in vain for its cover",
    40130305: "harness: an outage let one agent's events through while another missed its heartbeats",
    40271509: "harness: an effect counted as remaining after another writer and a duplicate overwrote it",
    50016948: "checker: only a rejected STARTED was retained, which began a run that got a snapshot",
    100006305: "requests to a child were ordered differently before and after its start",
    100072985: "a child's STARTED overtook its rollback request while an earlier run was still loaded",
    100353421: "an unwritten STARTED counted as after another process's savepoint, so the call was repeated",
    100367864: "a call with an invalid approval was resent past a pivot, in an epoch that did not report it",
    100420675: "an operator retried an undo that was still pending at its service: undone twice",
    113568562: "an unwritten STARTED was placed at its agent's savepoint, after the one that applied",
    113241823: "a call that was requested before its dependency, and started after it, lost that dependency",
    113236651: "checker: counted an undo as running although its owner was killed right after STARTED",
    113201990: "a batch continued after a Timeout and a late UNDONE, although its slot was reassigned",
    100533924: "append time went back into an evicted run's grace period, so a resumption began a new run",
    113537552: "a late event reopened a run while the STARTED of the next run was waiting",
    113707560: "checker: a zombie reopened an expired run, but only in the replay of the whole ledger",
    113733727: "a heartbeat hid that a STARTED had been rejected, and a later success was undone",
    113766655: "like 113733727, and a later STARTED was rejected because of a run that never existed",
    117309158: "checker: a parent succeeded because of an answer that a late child then retracted",
    117368746: "checker: a completed call that another process rolled back was left as a loss",
    117442914: "a child passed a strict fence while its rollback request waited for a replay",
    117498440: "harness: attributed the rejection of a call with other arguments to a completed call",
    113839572: "a STARTED did not find a run that had closed during the replay of an older one",
    1300003905: "a processor with a slow clock closed an outage's incident before the time at which it had opened",
    2658932399: "harness: ignored a child's incident for a request that had landed after its undo",
    2658933354: "harness: did not know that a probe by arguments can confirm a call with the user's next payment",
    9000000824: "a retry placed an approved call at its request, before a savepoint, and replayed it although undone",
    12200271033: "checker: missed that a replaced agent's unanswered call was accepted for its successor with a 202",
    12200279145: "an agent was told that its failure counted, although news of a takeover had come during the write",
    14100277492: "checker: expected a dry check of a call whose id an unanswered later call had used",
    14100277879: "harness: ended the run while an operator's rollback request waited for a ledger outage",
    14100278824: "limit: two late writes landed on a newer value, and one undo restored the value from before all",
    16000273831: "limit: another writer set a value between two parallel calls, and one undo removed all three values",
    16000275065: "a receipt said that nothing was changed, because a child with an accepted loss had no status left",
    16100273892: "checker: did not know the limit that one undo removes two late writes and the newer value under them",
    16100277821: "an undo ran first, although a recheck had found a later call between its plan and its STARTED",
}
"""Seeds that once failed, with the cause. "checker" and "harness" mark bugs in the simulation itself."""


@pytest.mark.failure_case("C40")
@pytest.mark.parametrize(
    "first", tiered(range(ALL_LAYERS_FROM, ALL_LAYERS_FROM + SEEDS, BATCH), in_make_test=2, in_ci=8)
)
def test_every_promise_is_kept_whatever_happens(first: int) -> None:
    for seed in range(first, first + BATCH):
        assert play(seed).violations == [], f"python -m tests.simulation {seed}"


@pytest.mark.slow
def test_undos_with_edited_arguments_keep_every_guarantee() -> None:
    for seed in range(50):
        found = play(seed, family="compensators", layers=frozenset({"editing"}))
        assert found.violations == [], f"seed {seed}, compensators, editing"


REGRESSION_RUNS = {
    (1068, "mixed", "policies,savepoints"): "an agent continued past its pivot, and Timeouts never stopped",
    (3031, "processors", "policies,children"): (
        "a child that halted before an irreversible call never answered its parent"
    ),
    (3012, "mixed", "policies,children"): "like 3031, where the irreversible call's outcome was unknown",
    (110, "compensators", "covering"): (
        "a covering undo with an unknown outcome was given up, and its covered steps were undone alone"
    ),
    (248, "processors", "covering"): (
        "a successful covering undo found nothing on its retry, and its covered steps were undone alone"
    ),
    (124, "agents", "agent undos,savepoints"): (
        "an operator kept an agent's own undo whose outcome was unknown, and the step was undone again"
    ),
    (153, "compensators", "covering,agent undos,savepoints"): (
        "like 124, where the agent's undo was known to have succeeded"
    ),
    (50092, "agents", "covering,agent undos"): "an agent undid a covering step, and the covered steps were overlooked",
    (51026, "agents", "covering,agent undos,policies,savepoints,editing"): "a call that its agent had undone was sent "
    "again, answered as before, and undone",
    (700164, "mixed", "covering,agent undos"): (
        "the loss of a step that its agent may have undone excluded its covered steps, which were undone again"
    ),
    (30486, "compensators", "covering,savepoints,editing,deferred work"): (
        "an operator retried a covering undo after a covered one had been commanded alone, and both ran"
    ),
    (529, "processors", "covering,agent undos,savepoints"): (
        "an agent undid a covering step and rolled back to a savepoint after it; covered steps were undone again"
    ),
    (61001046, "agents", "covering,agent undos,savepoints"): (
        "a cancellation whose first attempt failed was ordered before its target, which was undone again"
    ),
    (62001351, "processors", "covering"): "a call that was covered landed once more after the covering undo: it stayed",
    (13, "mixed", "retention"): "snapshots more than half a lease apart postponed a dead agent's timeout indefinitely",
    (3000335, "agents", "retention,deferred work,approvals,plans"): ("later events invalidated an accepted Timeout"),
    (710086, "mixed", "policies,children,eviction"): "a send that failed after the success undid it",
    (720149, "mixed", "policies,children,eviction"): "failed re-sends spent the agent's budget",
    (62003035, "processors", "covering"): "an operator had an undo tried again while the covering one ran",
    (70004361, "processors", "covering,clock skew,agent undos"): "a call landed after the agent's own undo: it stayed",
    (72011197, "agents", "covering,special tools,policies,savepoints,deferred work,agent undos"): (
        "checker: took a later attempt into account"
    ),
    (2321, "mixed", "covering,editing,covered dependencies,deferred work"): (
        "a call after an unanswered covering undo was lost"
    ),
    (62, "compensators", "covering,covered dependencies"): (
        "a covering undo started together with an undo that had to precede it"
    ),
}
"""Runs that once failed, as (seed, fault family, layers), with the cause."""


@pytest.mark.parametrize("run", REGRESSION_RUNS)
def test_regression_seeds_with_layers_keep_every_guarantee(run: tuple[int, str, str]) -> None:
    seed, family, layers = run
    for protocol in (["beside 0.5"], []):  # the runs were found with the first
        found = play(seed, family=family, layers=frozenset(layers.split(",") + protocol))
        assert found.violations == [], REGRESSION_RUNS[run]


@pytest.mark.slow
@pytest.mark.parametrize("family", ["mixed", "compensators"])
def test_every_failure_policy_keeps_every_guarantee(family: str) -> None:
    for seed in range(100, 125):
        found = play(seed, family=family, layers=frozenset({"policies", "savepoints"}))
        assert found.violations == [], f"seed {seed}, {family}, policies and savepoints"


@pytest.mark.slow
@pytest.mark.parametrize("family", ["mixed", "compensators"])
def test_independent_undos_that_share_batches_and_run_side_by_side_keep_every_guarantee(family: str) -> None:
    timelines = ""
    for seed in range(100, 104):
        found = play(seed, family=family, layers=frozenset({"many calls", "side by side"}), trace=True)
        assert found.violations == [], f"seed {seed}, {family}"
        timelines += "\n".join(found.timeline)
    assert "begins undo of many-tool 0/0, many-tool 0/0, many-tool 0/0" in timelines


@pytest.mark.slow
@pytest.mark.parametrize("layer", ["covering", "agent undos"])
def test_a_step_reverted_by_something_other_than_its_own_undo_is_undone_once(layer: str) -> None:
    for seed in range(100, 125):
        found = play(seed, family="compensators", layers=frozenset({layer}))
        assert found.violations == [], f"seed {seed}, compensators, {layer}"


@pytest.mark.slow
@pytest.mark.parametrize("family", ["mixed", "compensators"])
def test_open_workflows_survive_ledger_retention(family: str) -> None:
    for seed in range(25):
        found = play(seed, family=family, layers=frozenset({"retention"}))
        assert found.violations == [], f"seed {seed}, {family}, retention"


@pytest.mark.slow
def test_closed_workflows_that_are_stored_as_bytes_keep_every_guarantee(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(workflow_store, "HOT_MAX", 0)
    for seed in range(ALL_LAYERS_FROM + SEEDS, ALL_LAYERS_FROM + SEEDS + 2 * BATCH):
        assert play(seed).violations == [], f"seed {seed}"


@pytest.mark.slow
@pytest.mark.parametrize("extras", ["", "eviction,children,rebuilds", "retention,savepoints,abandoning"])
def test_stored_workflows_and_status_shards_keep_every_guarantee(extras: str) -> None:
    for seed in range(25):
        found = play(seed, layers=frozenset({"stored", "shards", *filter(None, extras.split(","))}))
        assert found.violations == [], f"python -m tests.simulation {seed} --layers 'stored,shards,{extras}'"


@pytest.mark.slow
@pytest.mark.parametrize("seed", REGRESSION_SEEDS)
def test_regression_seeds_keep_every_guarantee(seed: int) -> None:
    assert play(seed).violations == [], f"python -m tests.simulation {seed}: {REGRESSION_SEEDS[seed]}"


@pytest.mark.parametrize("first", tiered(range(ALL_LAYERS_FROM, ALL_LAYERS_FROM + SEEDS // 5, BATCH), in_make_test=0))
@pytest.mark.sampled
def test_guarantees_that_do_not_depend_on_assumption_a1_hold_without_it(first: int) -> None:
    """A process may pause for long before a send. Only undos that rely on `verify` may repeat, and nothing hangs."""
    for seed in range(first, first + BATCH):
        assert play(seed, keeps_a1=False).violations == [], f"python -m tests.simulation {seed} --without-a1"


def test_most_runs_use_the_current_protocol() -> None:
    mixes = [draw_scenario(seed)[0].mix for seed in range(ALL_LAYERS_FROM, ALL_LAYERS_FROM + 500)]
    assert 0 < sum(mix.is_beside_0_5 for mix in mixes) < 50
    assert 250 < sum(bool(mix.root_remember_ms or mix.remember_for_ms) for mix in mixes) < 450


def test_a_loss_accepted_before_the_automatic_attempts_end_blocks_nothing() -> None:
    assert play(102005448, layers=frozenset({"limits", "deferred work", "policies", "special tools"})).violations == []


def test_the_seed_determines_the_timeline() -> None:
    assert play(7, trace=True).timeline == play(7, trace=True).timeline


@pytest.mark.slow
@pytest.mark.parametrize("extras", ["", "savepoints,special tools,policies,plans", "covering,agent undos,eviction"])
def test_abandoned_calls_are_undone_alone_or_reported(extras: str) -> None:
    for seed in range(50):
        found = play(seed, layers=frozenset({"abandoning", *filter(None, extras.split(","))}))
        assert found.violations == [], f"python -m tests.simulation {seed} --layers 'abandoning,{extras}'"
